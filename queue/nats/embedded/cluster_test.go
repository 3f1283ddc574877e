package embedded_test

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/nats"
	"github.com/retryproof/retryproof/queue/nats/embedded"
)

const bucketName = streamName + "_subscriptions"

// cluster is three NATS servers, which keep their ports when they restart.
type cluster struct {
	t       *testing.T
	options [3]server.Options
	nodes   [3]*server.Server
}

func startCluster(t *testing.T) *cluster {
	t.Helper()
	if testing.Short() {
		t.Skip("waits for the elections of three servers; set -short=false")
	}

	c := &cluster{t: t}
	ports := []int{testservice.FreePort(t), testservice.FreePort(t), testservice.FreePort(t)}
	routes := fmt.Sprintf("nats://127.0.0.1:%d,nats://127.0.0.1:%d,nats://127.0.0.1:%d", ports[0], ports[1], ports[2])
	for i, port := range ports {
		c.options[i] = server.Options{
			ServerName: fmt.Sprint("n", i),
			Host:       "127.0.0.1",
			Port:       testservice.FreePort(t),
			JetStream:  true,
			Cluster:    server.ClusterOpts{Name: "test", Host: "127.0.0.1", Port: port},
			Routes:     server.RoutesFromStr(routes),
			NoSigs:     true,
		}
		c.start(i, t.TempDir())
	}
	until(t, "all servers to join", func() bool {
		return slices.ContainsFunc(c.nodes[:], func(node *server.Server) bool { return len(node.JetStreamClusterPeers()) == 3 })
	})
	return c
}

func (c *cluster) start(i int, disk string) {
	c.options[i].StoreDir = disk
	node, err := server.NewServer(c.options[i].Clone())
	check(c.t, err)
	node.Start()
	c.t.Cleanup(node.Shutdown)
	c.nodes[i] = node
}

func (c *cluster) stopAll() {
	for _, node := range c.nodes {
		node.Shutdown()
	}
}

// leader waits until the stream has a leader, and returns its index.
func (c *cluster) leader() (index int) {
	until(c.t, "the stream's leader", func() bool {
		index = slices.IndexFunc(c.nodes[:], func(node *server.Server) bool {
			return node.Running() && node.JetStreamIsStreamLeader(server.DEFAULT_GLOBAL_ACCOUNT, streamName)
		})
		return index >= 0
	})
	return index
}

// changeLeader moves the stream's leadership to another server.
func (c *cluster) changeLeader() {
	js := c.plain()
	until(c.t, "both followers to catch up", func() bool {
		stream, err := js.Stream(c.t.Context(), streamName)
		if err != nil {
			return false
		}
		followers := stream.CachedInfo().Cluster.Replicas
		return len(followers) == 2 && followers[0].Current && followers[1].Current
	})

	former := c.leader()
	until(c.t, "another leader", func() bool {
		_ = c.nodes[former].JetStreamStepdownStream(server.DEFAULT_GLOBAL_ACCOUNT, streamName)
		return c.leader() != former
	})
}

// dial connects to the first server. It retries, because a new cluster may not place replicas yet.
func (c *cluster) dial(cfg nats.Config) (q *nats.Queue) {
	until(c.t, "the stream", func() bool {
		ctx, cancel := context.WithTimeout(c.t.Context(), 3*time.Second)
		defer cancel()
		q, _ = nats.Dial(ctx, c.nodes[0].ClientURL(), cfg)
		return q != nil
	})
	c.t.Cleanup(func() { _ = q.Close() })
	return q
}

// plain returns a client of the first server that does not use the driver.
func (c *cluster) plain() jetstream.JetStream {
	nc, err := natsgo.Connect(c.nodes[0].ClientURL(), natsgo.Timeout(time.Minute))
	check(c.t, err)
	c.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	check(c.t, err)
	return js
}

// setReplicas changes a stream as an operator would.
func (c *cluster) setReplicas(name string, replicas int) {
	js := c.plain()
	until(c.t, "the update of "+name, func() bool {
		stream, err := js.Stream(c.t.Context(), name)
		if err != nil {
			return false
		}
		config := stream.CachedInfo().Config
		config.Replicas = replicas
		_, err = js.UpdateStream(c.t.Context(), config)
		return err == nil
	})
}

// deliver sends n messages, and waits until their acknowledgements are saved.
func deliver(t *testing.T, q *nats.Queue, prefix string, n int) {
	t.Helper()
	until(t, "the send", func() bool { return q.Send(t.Context(), brokertest.Messages(prefix, n, 1)...) == nil })
	brokertest.Drain(t, q, subscription, n)
	until(t, "the checkpoint", func() bool {
		lag, err := q.Lag(t.Context(), subscription)
		return err == nil && lag == 0
	})
}

func TestCluster_SurvivesNodeLoss(t *testing.T) {
	t.Parallel()
	brokertest.RequireCluster(t)
	c := startCluster(t)
	q := c.dial(nats.Config{})

	brokertest.NodeLoss(t, q, func() { c.nodes[c.leader()].Shutdown() })
	if got := stored(t, q); got != 4000 {
		t.Errorf("got %d stored messages, want 4000", got)
	}
}

func TestCluster_DefaultsSurviveAReplacedDisk(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	var log brokertest.Warnings
	q := c.dial(nats.Config{Logger: log.Logger()})
	until(t, "the subscription", func() bool { return q.Subscribe(t.Context(), subscription) == nil })
	until(t, "the send", func() bool { return q.Send(t.Context(), brokertest.Messages("m", 100, 5)...) == nil })

	broken := c.leader()
	c.nodes[broken].Shutdown()
	c.start(broken, t.TempDir())
	c.leader()

	brokertest.Drain(t, q, subscription, 100)
	if log.Has("level=ERROR") || log.Has("replicas") {
		t.Errorf("got log %s, want no loss and no advice", &log)
	}
	c.dial(nats.Config{Replicas: 3}) // The bucket is replicated too.
}

func TestCluster_NamesWhatHasTooFewReplicas(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	var declared, byDefault, repaired brokertest.Warnings
	q := c.dial(nats.Config{Partitions: 1, Replicas: 1, Logger: declared.Logger()})
	deliver(t, q, "m", 3)
	check(t, q.Close())
	if declared.Has("replicas") {
		t.Errorf("with Replicas 1: got log %s, want no advice", &declared)
	}

	c.dial(nats.Config{Partitions: 1, Logger: byDefault.Logger()})
	if !byDefault.Has("stream="+streamName) || !byDefault.Has("stream=KV_"+bucketName) {
		t.Fatalf("by default: got log %q, want the stream and the bucket in it", &byDefault)
	}

	c.setReplicas(streamName, 3)
	until(t, "an error that names the bucket", func() bool {
		_, err := nats.Dial(t.Context(), c.nodes[0].ClientURL(), nats.Config{Partitions: 1, Replicas: 3})
		if err == nil {
			t.Fatal("with Replicas 3: a bucket with one replica was accepted")
		}
		return strings.Contains(err.Error(), bucketName)
	})

	// Following the advice keeps the subscription's progress, also on the new replicas.
	c.setReplicas("KV_"+bucketName, 3)
	c.changeLeader()
	deliver(t, c.dial(nats.Config{Partitions: 1, Logger: repaired.Logger()}), "n", 1)
	if repaired.Has("level=ERROR") || repaired.Has("replicas") {
		t.Errorf("after the repair: got log %s, want no loss and no advice", &repaired)
	}
}

func TestDial_OneServerNeedsNoReplicas(t *testing.T) {
	t.Parallel()
	var log brokertest.Warnings
	srv := start(t, embedded.Config{Dir: t.TempDir()})
	dial(t, srv, nats.Config{Logger: log.Logger()})
	if log.String() != "" {
		t.Errorf("got log %s, want none", &log)
	}
	if _, err := srv.Open(t.Context(), nats.Config{Replicas: 3}); err == nil || !strings.Contains(err.Error(), streamName+" ") {
		t.Errorf("with Replicas 3: got error %v, want it to name the stream", err)
	}
}

// A leader that wakes from a pause describes the stream as it was, until it learns of its successor.
// That takes only a moment, so the test records the leader's response and replays it.
func TestCluster_WokenLeaderReportsNoLoss(t *testing.T) {
	t.Parallel()
	const infoSubject = "$JS.API.STREAM.INFO." + streamName
	c := startCluster(t)
	var log brokertest.Warnings
	q := c.dial(nats.Config{Partitions: 1, Replicas: 3, Logger: log.Logger()})
	deliver(t, q, "a", 3)

	nc := c.plain().Conn()
	outdated, err := nc.Request(infoSubject, nil, time.Minute)
	check(t, err)
	c.changeLeader()
	deliver(t, q, "b", 3)

	requests, err := nc.SubscribeSync("woken")
	check(t, err)
	check(t, nc.Flush())
	account := c.nodes[0].GlobalAccount()
	check(t, account.AddMapping(infoSubject, "woken"))
	for range 2 { // The second request shows that the first response was handled.
		request, err := requests.NextMsg(time.Minute)
		check(t, err)
		check(t, request.Respond(outdated.Data))
	}
	account.RemoveMapping(infoSubject)

	if log.Has("level=ERROR") {
		t.Fatalf("got log %s, want no loss", &log)
	}
	deliver(t, q, "c", 1)
}

func TestCluster_ReportsTheLossOfRestoredDisks(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	var log brokertest.Warnings
	backups := []string{t.TempDir(), t.TempDir(), t.TempDir()}
	q := c.dial(nats.Config{Partitions: 1, Replicas: 3, Logger: log.Logger()})
	deliver(t, q, "kept", 1)

	c.stopAll()
	for i, backup := range backups {
		disk := c.options[i].StoreDir
		check(t, os.CopyFS(backup, os.DirFS(disk)))
		c.start(i, disk)
	}
	deliver(t, q, "lost", 5)
	if log.Has("level=ERROR") {
		t.Fatalf("after a restart: got log %s, want no loss", &log)
	}

	c.stopAll()
	for i, backup := range backups {
		c.start(i, backup)
	}
	until(t, "the report", func() bool { return log.Has("level=ERROR") })
}

// A woken server does not list a subscription that was created during its pause.
func TestCluster_WokenServerCausesNoTrim(t *testing.T) {
	t.Parallel()
	const infoSubject = "$JS.API.STREAM.INFO.KV_" + bucketName
	c := startCluster(t)
	q := c.dial(nats.Config{Partitions: 1, DedupWindow: window})
	deliver(t, q, "a", 1)
	settlesAt(t, q, 0)

	nc := c.plain().Conn()
	listKeys := func() []byte {
		response, err := nc.Request(infoSubject, []byte(`{"subjects_filter":">"}`), time.Minute)
		check(t, err)
		return response.Data
	}
	outdated := listKeys()
	check(t, q.Subscribe(t.Context(), "mail"))
	current := listKeys()
	deliver(t, q, "b", 3)
	send(t, q, message("unread", "g")) // An empty stream would end the requests below.
	settlesAt(t, q, 4)

	requests, err := nc.SubscribeSync("woken")
	check(t, err)
	check(t, nc.Flush())
	account := c.nodes[0].GlobalAccount()
	check(t, account.AddMapping(infoSubject, "woken"))
	// Each round makes two requests, of which one lists the keys.
	for _, response := range [][]byte{outdated, outdated, current, current} {
		request, err := requests.NextMsg(time.Minute)
		check(t, err)
		check(t, request.Respond(response))
	}
	account.RemoveMapping(infoSubject)

	settlesAt(t, q, 4)
	brokertest.Drain(t, q, "mail", 4)
	settlesAt(t, q, 1)
}
