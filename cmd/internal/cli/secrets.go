package cli

import (
	"os"
	"strings"
)

const fingerprintSecrets = "RETRYPROOF_FINGERPRINT_SECRETS"

// FingerprintSecrets returns the secrets for retryproof.Config.FingerprintSecrets. It reads them,
// separated by commas, from RETRYPROOF_FINGERPRINT_SECRETS or from the file that
// RETRYPROOF_FINGERPRINT_SECRETS_FILE names.
func FingerprintSecrets() ([]string, error) {
	text := os.Getenv(fingerprintSecrets)
	if path := os.Getenv(fingerprintSecrets + "_FILE"); path != "" {
		data, err := os.ReadFile(path)
		if err != nil {
			return nil, Misusef("%s_FILE: %w", fingerprintSecrets, err)
		}
		text = strings.TrimSpace(string(data))
		if text == "" {
			return nil, Misusef("%s_FILE: %s is empty", fingerprintSecrets, path)
		}
	}
	if text == "" {
		return nil, nil
	}

	secrets := strings.Split(text, ",")
	for i := range secrets {
		secrets[i] = strings.TrimSpace(secrets[i])

		// An empty secret stands for plain hashes, and is used to introduce the first real secret
		// gradually. It is accepted only in the first position.
		if n := len(secrets[i]); n < 32 && (n > 0 || i > 0) {
			return nil, Misusef("%s: secret %d is shorter than 32 bytes: create one with openssl rand -hex 32",
				fingerprintSecrets, i+1)
		}
	}
	return secrets, nil
}
