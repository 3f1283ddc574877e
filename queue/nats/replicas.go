package nats

import (
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"
)

// clusterReplicas is the smallest number of replicas that keeps working when one server is lost.
const clusterReplicas = 3

// createReplicated creates a stream or bucket with the configured number of replicas. By default it
// requests three, and settles for one only if the server reports that it is not in a cluster.
// Counting the servers instead would leave too few replicas for good if one were down.
func createReplicated[T any](configured int, create func(replicas int) (T, error)) (T, error) {
	if configured > 0 {
		return create(configured)
	}

	const codeNotClustered = 10074
	created, err := create(clusterReplicas)
	rejection, rejected := errors.AsType[*jetstream.APIError](err)
	if !rejected || isTemporary(err) {
		return created, err
	}
	if rejection.ErrorCode == codeNotClustered {
		return create(1)
	}
	return created, fmt.Errorf("create %d replicas (to accept fewer, set Config.Replicas): %w", clusterReplicas, err)
}

// checkReplicas returns an error if a stream has fewer replicas than Config.Replicas. Without that
// setting it only warns, so that a service keeps running when its server joins a cluster.
func (q *Queue) checkReplicas(info *jetstream.StreamInfo) error {
	name, replicas := info.Config.Name, info.Config.Replicas
	fix := func(want int) string { return fmt.Sprintf("nats stream edit %s --replicas %d", name, want) }

	if replicas < q.cfg.Replicas {
		return fmt.Errorf("stream %s has num_replicas %d, less than Config.Replicas; run: %s", name, replicas, fix(q.cfg.Replicas))
	}
	if q.cfg.Replicas == 0 && replicas < clusterReplicas && inCluster(info) {
		q.cfg.Logger.Warn("stream has too few replicas to survive the loss of a server; "+
			"add replicas, or set Config.Replicas to accept the risk",
			"stream", name, "replicas", replicas, "fix", fix(clusterReplicas))
	}
	return nil
}

// inCluster reports whether the stream is stored in a cluster. A single leaf node gives its own name
// as the cluster's.
func inCluster(info *jetstream.StreamInfo) bool {
	cluster := info.Cluster
	return cluster != nil && cluster.Name != "" && cluster.Name != cluster.Leader
}

// errOutdated means that a server described the stream without knowing its newest messages.
var errOutdated = errors.New("the NATS server that responded is behind the stream's leader")

// confirmLoss is called if info ends before the message l. It returns nil if that proves a loss, and
// errOutdated if the server may just not have received the message yet.
//
// A server that wakes from a pause responds with its old state, as a replica without a leader or as the
// leader that it used to be. Only a leader elected after the message was stored is bound to have it.
// A wrong clock skips no message here: the caller either retries or rereads the stream.
func (l landmark) confirmLoss(info *jetstream.StreamInfo) error {
	if info.Cluster == nil || info.Cluster.RaftGroup == "" {
		return nil // the server has the only copy
	}

	elected := info.Cluster.LeaderSince
	if elected == nil || elected.UnixNano() < l.UnixNano {
		return errOutdated
	}
	return nil
}
