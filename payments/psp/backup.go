package psp

import (
	"strconv"
	"strings"
)

// A request's Backup is split into at most maxBackupParts metadata values of maxBackupPart bytes.
// Stripe stores up to 50 values of 500 characters each (docs.stripe.com/metadata).
const (
	maxBackupPart  = 500
	maxBackupParts = 40
)

func backupKey(part int) string { return "backup_" + strconv.Itoa(part) }

// AddBackup splits a request's Backup, the opaque text from which a lost request is rebuilt, across
// the metadata keys backup_0, backup_1 and so on. A backup of more than 20,000 bytes is left out,
// so that it cannot make the request fail.
func AddBackup(metadata map[string]string, backup string) {
	if len(backup) > maxBackupPart*maxBackupParts {
		return
	}
	for part := 0; backup != ""; part++ {
		n := min(len(backup), maxBackupPart)
		metadata[backupKey(part)], backup = backup[:n], backup[n:]
	}
}

// BackupOf reassembles the request backup that [AddBackup] split across metadata keys. It returns
// "" if there is none.
func BackupOf(metadata map[string]string) string {
	var backup strings.Builder
	for part := 0; metadata[backupKey(part)] != ""; part++ {
		backup.WriteString(metadata[backupKey(part)])
	}
	return backup.String()
}
