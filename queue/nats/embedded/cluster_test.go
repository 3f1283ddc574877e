package embedded_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/nats"
)

func TestCluster_SurvivesNodeLoss(t *testing.T) {
	t.Parallel()
	brokertest.RequireCluster(t)
	ports := []int{testservice.FreePort(t), testservice.FreePort(t), testservice.FreePort(t)}
	routes := fmt.Sprintf("nats://127.0.0.1:%d,nats://127.0.0.1:%d", ports[0], ports[1])

	var nodes []*server.Server
	for i, port := range ports {
		node, err := server.NewServer(&server.Options{
			ServerName: fmt.Sprint("n", i),
			Host:       "127.0.0.1",
			Port:       server.RANDOM_PORT,
			JetStream:  true,
			StoreDir:   t.TempDir(),
			Cluster:    server.ClusterOpts{Name: "test", Host: "127.0.0.1", Port: port},
			Routes:     server.RoutesFromStr(routes),
			NoSigs:     true,
		})
		check(t, err)
		node.Start()
		t.Cleanup(node.Shutdown)
		nodes = append(nodes, node)
	}
	until(t, "a leader", func() bool { return slices.ContainsFunc(nodes, (*server.Server).JetStreamIsLeader) })

	var q *nats.Queue
	until(t, "the stream", func() bool {
		q, _ = nats.Dial(t.Context(), nodes[0].ClientURL(), nats.Config{Replicas: 3})
		return q != nil
	})
	t.Cleanup(func() { _ = q.Close() })

	brokertest.NodeLoss(t, q, func() {
		leader := slices.IndexFunc(nodes, func(node *server.Server) bool {
			return node.JetStreamIsStreamLeader(server.DEFAULT_GLOBAL_ACCOUNT, streamName)
		})
		nodes[max(leader, 0)].Shutdown()
	})
	if got := stored(t, q); got != 4000 {
		t.Errorf("got %d stored messages, want 4000", got)
	}
}
