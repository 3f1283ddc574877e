package kafka_test

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/retryproof/retryproof/queue/internal/brokertest"
	"github.com/retryproof/retryproof/queue/kafka"
)

// wantReplicated checks that a topic keeps three copies of a message, and confirms it after two.
func wantReplicated(t *testing.T, url, topic string) {
	t.Helper()
	admin := kadm.NewClient(client(t, url))
	topics, err := admin.ListTopics(t.Context(), topic)
	check(t, err)
	configs, err := admin.DescribeTopicConfigs(t.Context(), topic)
	check(t, err)

	var inSync string
	for _, setting := range configs[0].Configs {
		if setting.Key == "min.insync.replicas" {
			inSync = setting.MaybeValue()
		}
	}
	if replicas := topics[topic].Partitions.NumReplicas(); replicas != 3 || inSync != "2" {
		t.Errorf("got %d replicas and min.insync.replicas=%s, want 3 and 2", replicas, inSync)
	}
}

func TestOpen_CreatesNoTopicWhileABrokerIsMissing(t *testing.T) {
	t.Parallel()
	url, cluster := fake(t, kfake.NumBrokers(2))
	cfg := fresh(1)
	if _, err := kafka.Open(t.Context(), url, cfg); !errors.Is(err, kerr.InvalidReplicationFactor) {
		t.Errorf("got error %v, want %v", err, kerr.InvalidReplicationFactor)
	}

	_, _, err := cluster.AddNode(-1, 0)
	check(t, err)
	open(t, url, cfg)
	wantReplicated(t, url, cfg.Topic)
}

func TestOpen_NamesATopicWithTooFewCopies(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		brokers, replicas, declared int
		inSync                      string
		warns                       bool
	}{
		"one broker":             {brokers: 1, replicas: 1, inSync: "1"},
		"one copy in a cluster":  {brokers: 3, replicas: 1, inSync: "1", warns: true},
		"one copy, as declared":  {brokers: 3, replicas: 1, inSync: "1", declared: 1},
		"made during an outage":  {brokers: 3, replicas: 2, inSync: "1", warns: true},
		"only replicas repaired": {brokers: 3, replicas: 3, inSync: "1", declared: 3, warns: true},
		"replicated":             {brokers: 3, replicas: 3, inSync: "2"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url, _ := fake(t, kfake.NumBrokers(c.brokers))
			settings := map[string]*string{"min.insync.replicas": &c.inSync, "flush.messages": new("1")}
			_, err := kadm.NewClient(client(t, url)).CreateTopic(t.Context(), 1, int16(c.replicas), settings, "orders")
			check(t, err)

			var log brokertest.Warnings
			open(t, url, kafka.Config{Topic: "orders", Replicas: c.declared, Logger: log.Logger()})
			if log.Has("topic=orders") != c.warns {
				t.Errorf("got log %q, want a warning: %v", &log, c.warns)
			}
		})
	}
}
