package core

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base32"
	"regexp"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// formSeparator separates the alternative forms of an incoming request's fingerprint: one HMAC form
// per configured secret, and the plain hash. The request can thus be compared with a record stored
// in any of these forms. Only the first form is stored.
//
// An HMAC form replaces each hash with "ID.MAC": the secret's ID and an HMAC of the hash.
const formSeparator = "|"

// secretIDLength is the length, in base32 characters (40 bits), of the ID that records which HMAC
// secret a fingerprint was computed with.
const secretIDLength = 8

// Keyring replaces the plain hashes in a fingerprint with HMACs under secret keys. The zero value
// leaves fingerprints unchanged.
type Keyring struct{ secrets []keyringSecret }

type keyringSecret struct {
	id  string
	key []byte
}

// NewKeyring returns a keyring that uses the first secret for new records and the others only for
// comparisons. An empty secret stands for plain hashes without an HMAC.
func NewKeyring(secrets []string) Keyring {
	var k Keyring
	for _, secret := range secrets {
		var s keyringSecret
		if secret != "" {
			s.key = []byte(secret)
			s.id = s.mac("id")[:secretIDLength]
		}
		k.secrets = append(k.secrets, s)
	}

	// Always compare with plain hashes too, for the records from before any secret was set.
	if len(secrets) > 0 && !slices.Contains(secrets, "") {
		k.secrets = append(k.secrets, keyringSecret{})
	}
	return k
}

var macEncoding = base32.NewEncoding("0123456789abcdefghjkmnpqrstvwxyz")

func (s keyringSecret) mac(text string) string {
	h := hmac.New(sha256.New, s.key)
	h.Write([]byte(text))
	return macEncoding.EncodeToString(h.Sum(nil)[:20])
}

// Forms returns a fingerprint that lists the alternative forms of f: its HMAC under each of the
// keyring's secrets, and its plain hash. The result matches a fingerprint stored in any of those
// forms. It returns f unchanged if f already contains HMACs.
func (k Keyring) Forms(f retrytype.Fingerprint) retrytype.Fingerprint {
	if len(k.secrets) == 0 || strings.ContainsAny(string(f), "."+formSeparator) {
		return f
	}

	forms := make([]string, len(k.secrets))
	for i, secret := range k.secrets {
		forms[i] = secret.form(f)
	}
	return retrytype.Fingerprint(strings.Join(forms, formSeparator))
}

// form replaces each "version=hash" in the comma-separated fingerprint f with "version=ID.MAC",
// using the secret's ID and its HMAC of the hash. The empty secret leaves f unchanged.
func (s keyringSecret) form(f retrytype.Fingerprint) string {
	if s.id == "" {
		return string(f)
	}

	var parts []string
	for part := range strings.SplitSeq(string(f), ",") {
		version, hash, _ := strings.Cut(part, "=")
		parts = append(parts, version+"="+s.id+"."+s.mac(hash))
	}
	return strings.Join(parts, ",")
}

// StoredForm returns the part of the fingerprint f that may be stored or shown. If f lists one form
// per HMAC secret (see [Keyring.Forms]), that is the first form, which uses the current secret.
func StoredForm(f retrytype.Fingerprint) retrytype.Fingerprint {
	first, _, _ := strings.Cut(string(f), formSeparator)
	return retrytype.Fingerprint(first)
}

// Canonical returns the part of a stored fingerprint that is the same for all retries of a request. A
// fingerprint is a comma-separated list of hashes, one for each version, and this is the first and
// newest. Older versions may depend on spelling, such as the order of a JSON object's fields.
func Canonical(stored retrytype.Fingerprint) string {
	newest, _, _ := strings.Cut(string(stored), ",")
	return newest
}

// Comparable reports whether the stored fingerprint is a plain hash or uses a secret that was also
// applied to the request's fingerprint. Otherwise the two differ even for identical requests.
func Comparable(stored, request retrytype.Fingerprint) bool {
	_, hash, _ := strings.Cut(string(stored), "=")
	id, _, keyed := strings.Cut(hash, ".")
	return !keyed || strings.Contains(string(request), "="+id+".")
}

// ErrSecretMissing reports that a stored fingerprint was computed with a secret that this process
// does not have, so a retry cannot be compared with it. Its outcome is Unknown.
var ErrSecretMissing error = &retrytype.Error{
	Code:    retrytype.CodeUnavailable,
	Message: "cannot compare this retry with the original request, which was hashed with a secret this server lacks",
	Hint:    "retry with the same key; an operator must restore the missing secret to Config.FingerprintSecrets",
}

// Either returns a fingerprint that matches both a and b, and is stored as a.
func Either(a, b retrytype.Fingerprint) retrytype.Fingerprint { return a + formSeparator + b }

// shortHashLength is the number of base32 digits (40 bits) that [Shorten] keeps of each hash.
const shortHashLength = 8

// Shorten truncates the hashes in f, to save space in a record whose result has expired. A retry of
// such a record never runs, so the fingerprint only decides which error the retry gets.
func Shorten(f retrytype.Fingerprint) retrytype.Fingerprint {
	return retrytype.Fingerprint(longHash.ReplaceAllStringFunc(string(f), func(hash string) string {
		return hash[:shortHashLength]
	}))
}

var longHash = regexp.MustCompile(`[0-9a-z]{32}`)
