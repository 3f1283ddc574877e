package core

import "strings"

// InstallationID is the random name of one ledger: of one database with its schema. A store
// makes it once, keeps it beside its records, and gives it with whatever may be named
// outside: guards, events, notifications, sagas.
//
// Names inside a ledger are derived from scopes, so two ledgers that are asked the same
// derive the same ones. Where both reach one card processor, one queue or one provider,
// these would take the second for a repeat of the first. So every name that leaves a
// ledger begins with its id; see [InstallationID.Name]. A copy of a database, and one that was
// restored from a backup, keep the id: their repeats are repeats.
type InstallationID string

// ledgerPrefix and ledgerDigits are the form of a ledger's id: the prefix and 80 bits in
// the digits of an [ID].
const (
	ledgerPrefix = "ins_"
	ledgerDigits = 16
)

// InstallationPrefixBytes is how much longer [InstallationID.Name] makes a name.
const InstallationPrefixBytes = len(ledgerPrefix) + ledgerDigits + len(":")

// NewInstallationID names a ledger after a random token, such as entropy.Token makes.
func NewInstallationID(token string) InstallationID {
	sum := digest("led", token)
	return InstallationID(ledgerPrefix + string(sum[:ledgerDigits]))
}

// Valid reports whether l has the form of a ledger's id.
func (l InstallationID) Valid() bool {
	digits, ok := strings.CutPrefix(string(l), ledgerPrefix)
	return ok && len(digits) == ledgerDigits && strings.Trim(digits, idDigits) == ""
}

// Name is what something of the ledger is called outside: the ledger's id, ':' and the
// name inside. No two ledgers share one. It panics when l is no ledger's id: a name without
// one would be another ledger's too.
func (l InstallationID) Name(inside string) string {
	if !l.Valid() {
		panic("retryproof: a name for the outside needs the ledger's id, which its store gives")
	}
	return string(l) + ":" + inside
}

// CutInstallation takes a name from outside apart that [InstallationID.Name] has made. It reports
// false for any other: what it names was not made by a ledger.
func CutInstallation(name string) (l InstallationID, inside string, ok bool) {
	id, inside, found := strings.Cut(name, ":")
	if l = InstallationID(id); !found || !l.Valid() {
		return "", "", false
	}
	return l, inside, true
}
