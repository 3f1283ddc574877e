package embedded_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/retryproof/retryproof/queue/nats"
)

// What a cluster responds while it elects a leader, unless it does not respond at all.
const (
	noResponse = ""
	noLeader   = `{"error":{"code":503,"err_code":10008,"description":"JetStream system temporarily unavailable"}}`
	offline    = `{"error":{"code":500,"err_code":10118,"description":"stream is offline"}}`
)

// disturbedServer starts a server on which the first n requests on subject get the given response.
// An election cannot be timed to hit a chosen request.
func disturbedServer(t *testing.T, subject, response string, n int64) (url string, disturbed *atomic.Int64) {
	t.Helper()
	node, err := server.NewServer(&server.Options{
		Host:      "127.0.0.1",
		Port:      server.RANDOM_PORT,
		JetStream: true,
		StoreDir:  t.TempDir(),
		NoSigs:    true,
	})
	check(t, err)
	node.Start()
	t.Cleanup(node.Shutdown)
	until(t, "the server", func() bool { return node.ReadyForConnections(time.Second) })

	nc, err := natsgo.Connect(node.ClientURL(), natsgo.Timeout(time.Minute))
	check(t, err)
	t.Cleanup(nc.Close)

	disturbed = new(atomic.Int64)
	_, err = nc.Subscribe("election", func(request *natsgo.Msg) {
		if disturbed.Add(1) == n {
			node.GlobalAccount().RemoveMapping(subject)
		}
		if response != noResponse {
			_ = request.Respond([]byte(response))
		}
	})
	check(t, err)
	check(t, nc.Flush())
	check(t, node.GlobalAccount().AddMapping(subject, "election"))
	return node.ClientURL(), disturbed
}

func TestDial_RetriesRequestsThatAnElectionLoses(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ subject, response string }{
		"lost lookup of the stream":   {"$JS.API.STREAM.INFO." + streamName, noResponse},
		"lost creation of the bucket": {"$JS.API.STREAM.CREATE.KV_" + bucketName, noResponse},
		"no leader":                   {"$JS.API.STREAM.CREATE." + streamName, noLeader},
		"offline bucket":              {"$JS.API.STREAM.INFO.KV_" + bucketName, offline},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url, disturbed := disturbedServer(t, test.subject, test.response, 1)

			q, err := nats.Dial(t.Context(), url, nats.Config{})
			check(t, err)
			t.Cleanup(func() { _ = q.Close() })

			send(t, q, message("m", "g"))
			if disturbed.Load() == 0 {
				t.Error("no request was disturbed")
			}
		})
	}
}

func TestDial_StopsRetryingAtItsDeadline(t *testing.T) {
	t.Parallel()
	url, _ := disturbedServer(t, "$JS.API.STREAM.INFO."+streamName, noLeader, -1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()

	if _, err := nats.Dial(ctx, url, nats.Config{}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v, want the deadline's error", err)
	}
}
