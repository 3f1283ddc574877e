package etcd_test

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/etcdtest"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/store/etcd"
	"github.com/retryproof/retryproof/store/memory"
)

// apart is how long anything takes from one Region to another: half a round trip.
const apart = 20 * time.Millisecond

// far is the address under which another Region reaches one.
func far(b *testing.B, address string) string {
	b.Helper()
	l, err := etcdtest.DelayProxy(address, apart)
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = l.Close() })
	return l.Addr().String()
}

// median measures what do takes, in milliseconds.
func median(b *testing.B, do func() error) {
	b.Helper()
	var took []time.Duration
	for b.Loop() {
		begun := time.Now()
		if err := do(); err != nil {
			b.Fatal(err)
		}
		took = append(took, time.Since(begun))
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Microseconds())/1000, "p50-ms")
	b.ReportMetric(0, "ns/op")
}

// api is a service in one Region, whose requests run once per key.
func api(b *testing.B, effects effect.Store, c region.Config) *httptest.Server {
	b.Helper()
	engine, err := effect.New(effects, effect.Config{})
	if err != nil {
		b.Fatal(err)
	}
	c.Caller = func(*http.Request) (string, error) { return "ann", nil }
	keys, err := idempotency.NewMiddleware(engine, idempotency.Config{Caller: c.Caller})
	if err != nil {
		b.Fatal(err)
	}
	router, err := region.New(c)
	if err != nil {
		b.Fatal(err)
	}
	server := httptest.NewServer(router.Handler(keys.Handler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusCreated) }))))
	b.Cleanup(server.Close)
	return server
}

// order sends one request with a new key.
func order(to *httptest.Server) func() error {
	return func() error {
		r, err := http.NewRequest(http.MethodPost, to.URL, strings.NewReader("tea"))
		if err != nil {
			return err
		}
		r.Header.Set(idempotency.HeaderKey, entropy.Token(entropy.System()))
		answer, err := to.Client().Do(r)
		if err != nil {
			return err
		}
		defer func() { _ = answer.Body.Close() }()
		if text, _ := io.ReadAll(answer.Body); answer.StatusCode != http.StatusCreated {
			return fmt.Errorf("got %s %s", answer.Status, text)
		}
		return nil
	}
}

// BenchmarkRegions measures a request with a new key where three Regions are 40 ms apart.
func BenchmarkRegions(b *testing.B) {
	echo, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = echo.Close() }()
	go func() {
		if c, err := echo.Accept(); err == nil {
			_, _ = io.Copy(c, c)
		}
	}()
	wire, err := net.Dial("tcp", far(b, echo.Addr().String()))
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = wire.Close() }()
	b.Run("round-trip", func(b *testing.B) {
		median(b, func() error {
			_, _ = wire.Write([]byte{1})
			_, err := wire.Read(make([]byte, 1))
			return err
		})
	})

	home := api(b, effect.In(memory.New()), region.Config{})
	elsewhere := api(b, effect.In(memory.New()), region.Config{Here: "R2", Homes: region.Homes{Regions: []string{"R1"}},
		Regions: map[string]string{"R1": "http://" + far(b, home.Listener.Addr().String()), "R2": "https://r2.example"}})
	b.Run("home", func(b *testing.B) { median(b, order(home)) })
	b.Run("elsewhere", func(b *testing.B) { median(b, order(elsewhere)) })

	cluster := etcdtest.Run(b, etcdtest.Config{Program: testservice.Etcd(b), Members: 3, PeerAddress: func(address string) string { return far(b, address) }})
	leader, err := cluster.Leader(b.Context())
	if err != nil {
		b.Fatal(err)
	}
	at := slices.Index(cluster.Members, leader)
	for name, near := range map[string]int{"leader": at, "follower": (at + 1) % 3} {
		db, err := etcd.Open(etcd.Config{URL: cluster.URL(near)})
		if err != nil {
			b.Fatal(err)
		}
		defer func() { _ = db.Close() }()
		keys := effect.In(db)
		b.Run("strong-claim/"+name, func(b *testing.B) {
			median(b, func() error {
				s := retryproof.Scope{Endpoint: "orders", Caller: "ann", Key: retryproof.Key(entropy.Token(entropy.System()))}
				now := time.Now()
				_, err := keys.ClaimKey(b.Context(), effect.BeginParams{Scope: s, GuardID: retryproof.DeriveScoped("order", s), Owner: "a", Now: now, Until: now.Add(time.Minute),
					Fingerprint: retryproof.FingerprintOf(retryproof.Text("a", "b"))})
				return err
			})
		})
		b.Run("strong-request/"+name, func(b *testing.B) {
			median(b, order(api(b, effect.Strong(keys, effect.In(memory.New())), region.Config{})))
		})
	}
}
