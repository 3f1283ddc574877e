package core

import (
	"crypto/hmac"
	"crypto/sha256"
	"slices"
	"strconv"
	"strings"
)

// A keyed fingerprint replaces each hash with "SECRET.MAC", where SECRET identifies the secret.
//
// The fingerprint of a request in progress has several forms, separated by formSeparator: one per
// secret, and the unkeyed one. It can then be compared with a record from any time, and only its
// first form is stored.
const formSeparator = "|"

// secretIDLength is the length of a secret's ID: 40 bits.
const secretIDLength = 8

// Keyring turns fingerprints into keyed ones. The zero value leaves them unchanged.
type Keyring struct{ secrets []keyringSecret }

type keyringSecret struct {
	id  string
	key []byte
}

// NewKeyring returns a keyring that stores fingerprints under the first secret. An empty secret
// stands for the unkeyed form.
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

	if len(secrets) > 0 && !slices.Contains(secrets, "") {
		k.secrets = append(k.secrets, keyringSecret{})
	}
	return k
}

func (s keyringSecret) mac(text string) string {
	h := hmac.New(sha256.New, s.key)
	h.Write([]byte(text))
	return idEncoding.EncodeToString(h.Sum(nil)[:20])
}

// Forms returns every form of f. It leaves f unchanged if that is already keyed.
func (k Keyring) Forms(f Fingerprint) Fingerprint {
	if len(k.secrets) == 0 || strings.ContainsAny(string(f), "."+formSeparator) {
		return f
	}

	forms := make([]string, len(k.secrets))
	for i, secret := range k.secrets {
		forms[i] = secret.form(f)
	}
	return Fingerprint(strings.Join(forms, formSeparator))
}

func (s keyringSecret) form(f Fingerprint) string {
	if s.id == "" {
		return string(f)
	}

	var parts []string
	for _, v := range f.versions() {
		parts = append(parts, strconv.Itoa(v.version)+"="+s.id+"."+s.mac(v.hash))
	}
	return strings.Join(parts, ",")
}

// StoredForm returns the form of a request's fingerprint that may be stored or shown.
func StoredForm(f Fingerprint) Fingerprint {
	first, _, _ := strings.Cut(string(f), formSeparator)
	return Fingerprint(first)
}

// Comparable reports whether a request's fingerprint has a form under the secret of a stored one.
// If not, that they differ does not show that the requests do.
func Comparable(stored, request Fingerprint) bool {
	_, hash, _ := strings.Cut(string(stored), "=")
	id, _, keyed := strings.Cut(hash, ".")
	return !keyed || strings.Contains(string(request), "="+id+".")
}

// ErrSecretMissing is the error for a record that is not [Comparable]. Its outcome is Unknown.
var ErrSecretMissing error = &Error{
	Code:    CodeUnavailable,
	Message: "the first request with this key was fingerprinted with a secret that this server does not have",
	Hint:    "retry with the same key; an operator must restore the secret",
}
