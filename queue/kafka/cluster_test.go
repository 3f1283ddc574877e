package kafka_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/kafka"
)

func TestCluster_SurvivesNodeLoss(t *testing.T) {
	t.Parallel()
	brokertest.RequireCluster(t)
	const script = "../../scripts/kafka.sh"
	jars, err := exec.CommandContext(t.Context(), script, "fetch").Output()
	check(t, err)

	var nodes []*exec.Cmd
	var voters, addresses []string
	var kill func()
	for i := range 3 {
		dir, port, controller := t.TempDir(), fmt.Sprint(testservice.FreePort(t)), fmt.Sprint(testservice.FreePort(t))
		nodes = append(nodes, exec.CommandContext(t.Context(), script, strings.TrimSpace(string(jars)), dir, port, controller))
		voters, addresses = append(voters, fmt.Sprint(i, "@127.0.0.1:", controller)), append(addresses, "127.0.0.1:"+port)

		kill = sync.OnceFunc(func() { _ = exec.Command("sh", "-c", `kill -KILL "$(cat "$0/pid")"`, dir).Run() })
		t.Cleanup(kill)
	}
	for i, node := range nodes {
		node.Env = append(os.Environ(), fmt.Sprint("KAFKA_NODE=", i), "KAFKA_VOTERS="+strings.Join(voters, ","))
		check(t, node.Start())
	}
	for _, node := range nodes {
		check(t, node.Wait())
	}

	var q *kafka.Queue
	until(t, "the topic", func() bool {
		q, _ = kafka.Open(t.Context(), "kafka://"+strings.Join(addresses, ","), kafka.Config{Partitions: 6, Replicas: 3})
		return q != nil
	})
	t.Cleanup(func() { _ = q.Close() })
	brokertest.NodeLoss(t, q, kill)

	// A topic that is created while the broker is down must be as safe as any other.
	url := "kafka://" + addresses[0]
	admin := kadm.NewClient(client(t, url))
	until(t, "the cluster to drop the broker", func() bool {
		brokers, err := admin.ListBrokers(t.Context())
		return err == nil && len(brokers) == 2
	})
	cfg := fresh(1)
	send(t, open(t, url, cfg), message("m", "g"))
	wantReplicated(t, url, cfg.Topic)
}
