package retrytype

import "strings"

// InstallationID is the random identifier of one database, such as "ins_0123456789abcdef". It is
// created with the tables.
//
// Two databases derive the same IDs from the same request, so a shared provider or queue would
// treat the second as a duplicate. [InstallationID.Name] therefore prefixes every ID that is sent
// out or hashed into a provider's key. A replica or restored backup keeps the identifier, so
// its retries are still deduplicated.
type InstallationID string

// An [InstallationID], which identifies one database, is "ins_" followed by 16 base32 digits (80
// bits).
const (
	installationPrefix = "ins_"
	installationDigits = 16
)

// Valid reports whether l has the form of an installation ID: "ins_" and 16 base32 digits.
func (l InstallationID) Valid() bool {
	digits, ok := strings.CutPrefix(string(l), installationPrefix)
	return ok && len(digits) == installationDigits && strings.Trim(digits, idDigits) == ""
}

// Name returns "l:inside", which makes inside, an ID that is unique within one database, unique
// across databases. It panics if l is invalid, because the result could collide with the IDs of
// another database.
//
// Like the API for driver authors, Name may change in a minor release.
func (l InstallationID) Name(inside string) string {
	if !l.Valid() {
		panic("retryproof: invalid InstallationID; use the one that the store's ID method returns")
	}
	return string(l) + ":" + inside
}

// CutInstallation splits a string built by [InstallationID.Name] into the ID of the database and
// the ID that follows it. It reports false for any other string.
//
// Like the API for driver authors, CutInstallation may change in a minor release.
func CutInstallation(name string) (l InstallationID, inside string, ok bool) {
	id, inside, found := strings.Cut(name, ":")
	l = InstallationID(id)
	if !found || !l.Valid() {
		return "", "", false
	}
	return l, inside, true
}
