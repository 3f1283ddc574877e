package core

import "strings"

// InstallationID is the random identifier of one database. A store creates it once.
//
// Two databases derive the same IDs from the same request, so a shared provider or queue would
// treat the second as a duplicate. [InstallationID.Name] therefore prefixes every ID that is sent
// out. A replica or restored backup keeps the identifier, so its retries are still deduplicated.
type InstallationID string

// An installation ID is a prefix followed by 80 bits in base32.
const (
	installationPrefix = "ins_"
	installationDigits = 16
)

// InstallationPrefixBytes is the length of the prefix that [InstallationID.Name] adds.
const InstallationPrefixBytes = len(installationPrefix) + installationDigits + len(":")

// NewInstallationID derives an ID from a random token.
func NewInstallationID(token string) InstallationID {
	sum := digest("led", token)
	return InstallationID(installationPrefix + string(sum[:installationDigits]))
}

// Valid reports whether l is well formed.
func (l InstallationID) Valid() bool {
	digits, ok := strings.CutPrefix(string(l), installationPrefix)
	return ok && len(digits) == installationDigits && strings.Trim(digits, idDigits) == ""
}

// Name prefixes a local ID with l and a colon. It panics if l is invalid, because the result could
// collide with the IDs of another installation.
func (l InstallationID) Name(inside string) string {
	if !l.Valid() {
		panic("retryproof: invalid InstallationID; use the one that the store's ID method returns")
	}
	return string(l) + ":" + inside
}

// CutInstallation reverses [InstallationID.Name]. It reports false for any other string.
func CutInstallation(name string) (l InstallationID, inside string, ok bool) {
	id, inside, found := strings.Cut(name, ":")
	if l = InstallationID(id); !found || !l.Valid() {
		return "", "", false
	}
	return l, inside, true
}
