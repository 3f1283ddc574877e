package embedded_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
)

// systemServer starts a server with a system account, which is needed to read its settings.
func systemServer(t *testing.T, always bool) *server.Server {
	t.Helper()
	app, system := server.NewAccount("APP"), server.NewAccount("SYS")
	srv, err := server.NewServer(&server.Options{
		ServerName: "n1", JetStream: true, StoreDir: t.TempDir(), SyncAlways: always, SyncInterval: 2 * time.Minute,
		DontListen: true, NoSigs: true, NoLog: true,
		Accounts: []*server.Account{app, system}, SystemAccount: "SYS",
		Users: []*server.User{{Username: "app", Account: app}, {Username: "system", Account: system}},
	})
	if err != nil {
		t.Fatal(err)
	}
	srv.Start()
	t.Cleanup(func() {
		srv.Shutdown()
		srv.WaitForShutdown()
	})
	if !srv.ReadyForConnections(30 * time.Second) {
		t.Fatal("the server is not ready")
	}
	return srv
}

func TestVerifySync_DetectsUnsyncedServers(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		user   string
		always bool
		want   string // in the error, "" for none
	}{
		{"system", true, ""},
		{"system", false, "sync_interval"},
		{"app", true, "system account"},
	} {
		t.Run(fmt.Sprintf("%s, always %v", tt.user, tt.always), func(t *testing.T) {
			t.Parallel()
			nc, err := natsgo.Connect("", natsgo.InProcessServer(systemServer(t, tt.always)), natsgo.UserInfo(tt.user, ""))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(nc.Close)
			err = nats.VerifySync(t.Context(), nc)
			switch {
			case tt.want == "" && err != nil:
				t.Errorf("got %v, want nil", err)
			case tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)):
				t.Errorf("got %v, want an error containing %q", err, tt.want)
			}
		})
	}
}

// BenchmarkSyncAlwaysAgainstDefault compares send rates with and without fsync in alternating rounds.
func BenchmarkSyncAlwaysAgainstDefault(b *testing.B) {
	for _, senders := range []int{1, 8, 64} {
		b.Run(fmt.Sprintf("senders=%d", senders), func(b *testing.B) {
			always := dial(b, start(b, embedded.Config{Dir: b.TempDir()}), nats.Config{})
			later := dial(b, start(b, embedded.Config{Dir: b.TempDir(), SyncInterval: 2 * time.Minute}), nats.Config{})
			var spent [2]time.Duration
			rounds := 0
			for b.Loop() {
				for i, q := range []*nats.Queue{always, later} {
					begin := time.Now()
					sendRound(b, q, senders, rounds)
					spent[i] += time.Since(begin)
				}
				rounds++
			}
			messages := float64(rounds * senders * perSender)
			b.ReportMetric(messages/spent[0].Seconds(), "always/s")
			b.ReportMetric(messages/spent[1].Seconds(), "default/s")
			b.ReportMetric(spent[0].Seconds()/spent[1].Seconds(), "default/always")
			b.ReportMetric(0, "ns/op")
		})
	}
}

const perSender = 50

func sendRound(b *testing.B, q *nats.Queue, senders, round int) {
	var wg sync.WaitGroup
	for s := range senders {
		wg.Go(func() {
			m := message("", fmt.Sprintf("m%d", s))
			m.Body = make([]byte, 256)
			for i := range perSender {
				m.ID = fmt.Sprintf("%d-%d-%d", round, s, i)
				if err := q.Send(b.Context(), m); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
}
