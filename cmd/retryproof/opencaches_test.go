package main

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/store/memory"
)

func TestServerOfKeysThatIsAwayIsAWarningAndAWrongURLAnError(t *testing.T) {
	t.Parallel()
	for _, c := range []struct{ url, err, log string }{
		{"valkey://u:secret@127.0.0.1:1", "", "--keys names a server that may forget"},
		{"etcd://u:secret@127.0.0.1:1", "", "--keys names a cluster that does not answer"},
		{"http://u:secret@h", `--keys "…@h": valkey: the URL cannot be read`, ""},
	} {
		var log bytes.Buffer
		s := &site{flags: &serveCommand{Keys: c.url}, ledger: openedStore{DB: memory.New()}, metrics: newPromMetrics(), log: slog.New(slog.NewTextHandler(&log, nil))}
		err := s.openKeys(t.Context())
		said := log.String()
		if err != nil {
			said += err.Error()
		}
		if (err != nil) != (c.err != "") || !strings.Contains(said, c.err+c.log) || strings.Contains(said, "secret") {
			t.Errorf("%s: got error %v and log %s, want %q and %q", c.url, err, log.String(), c.err, c.log)
		}
		s.close()
	}
}
