package embedded_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
)

// The stream loses its tail, as in a power failure, and producers reconnect before the subscriber.
func TestReceive_SkipsNothingSentAfterTruncation(t *testing.T) {
	t.Parallel()
	dir, backup := t.TempDir(), t.TempDir()
	withServer := func(use func(q *nats.Queue)) {
		srv := start(t, embedded.Config{Dir: dir})
		q := dial(t, srv, nats.Config{Partitions: 1})
		use(q)
		check(t, q.Close())
		check(t, srv.Close())
	}

	withServer(func(q *nats.Queue) { send(t, q, message("kept", "g")) })
	found, _ := filepath.Glob(filepath.Join(dir, "jetstream", "*", "streams", streamName))
	check(t, os.CopyFS(backup, os.DirFS(found[0])))
	withServer(func(q *nats.Queue) {
		send(t, q, brokertest.Messages("lost", 5, 1)...)
		brokertest.Drain(t, q, subscription, 6)
	})
	check(t, os.RemoveAll(found[0]))
	check(t, os.CopyFS(found[0], os.DirFS(backup)))

	withServer(func(q *nats.Queue) {
		fresh := brokertest.Messages("new", 6, 1)
		send(t, q, fresh...)
		d := next(t, q)
		if d.ID == "kept" { // a duplicate is fine
			ack(t, q, d, true)
			d = next(t, q)
		}
		if d.ID != fresh[0].ID {
			t.Errorf("got %s first, want %s", d.ID, fresh[0].ID)
		}
	})
}
