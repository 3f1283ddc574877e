//go:build integration && linux

package topics

import (
	"context"
	"crypto/rand"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// cluster is the broker as the topics' owners see it, with every right.
type cluster struct {
	t     *testing.T
	plain *kgo.Client
	admin *kadm.Client
}

func newCluster(t *testing.T) *cluster {
	c := &cluster{t: t}
	c.plain = c.client()
	c.admin = kadm.NewClient(c.plain)
	return c
}

func (c *cluster) client(options ...kgo.Opt) *kgo.Client {
	seed := kgo.SeedBrokers(strings.TrimPrefix(testservice.Kafka(c.t), "kafka://"))
	client, err := kgo.NewClient(append(options, seed)...)
	check(c.t, err)
	c.t.Cleanup(client.Close)
	return client
}

// topic creates a topic with settings of the form NAME=VALUE, and returns its name. The service gets
// one right on it. With Read, it may also use the consumer group of that name.
func (c *cluster) topic(prefix string, right kadm.ACLOperation, settings ...string) string {
	name, configs := prefix+"-"+rand.Text()[:8], map[string]*string{}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		configs[key] = &value
	}
	_, err := c.admin.CreateTopic(c.t.Context(), 4, 1, configs, name)
	check(c.t, err)
	c.t.Cleanup(func() { _, _ = c.admin.DeleteTopic(context.Background(), name) })

	acl := kadm.NewACLs().Topics(name).Allow("User:service").AllowHosts("*").Operations(right)
	if right == kadm.OpRead {
		acl.Groups(name)
	}
	c.addACL(acl)
	return name
}

// addACL creates acl, and waits until the broker knows it and thereby every earlier change.
func (c *cluster) addACL(acl *kadm.ACLBuilder) {
	_, err := c.admin.CreateACLs(c.t.Context(), acl.ResourcePatternType(kadm.ACLPatternLiteral))
	check(c.t, err)
	until(c.t, "the ACL", func() bool {
		found, err := c.admin.DescribeACLs(c.t.Context(), acl)
		return err == nil && len(found[len(found)-1].Described) > 0
	})
}

// held returns the records that a topic holds now. Each partition's records are in order.
func (c *cluster) held(topic string) (records []*kgo.Record) {
	ends, err := c.admin.ListEndOffsets(c.t.Context(), topic)
	check(c.t, err)
	check(c.t, ends.Error())
	unread := map[int32]int64{}
	ends.Each(func(end kadm.ListedOffset) {
		if end.Offset > 0 {
			unread[end.Partition] = end.Offset
		}
	})

	ctx, cancel := context.WithTimeout(c.t.Context(), patience)
	defer cancel()
	reader := c.client(kgo.ConsumeTopics(topic))
	defer reader.Close()
	for len(unread) > 0 {
		fetches := reader.PollFetches(ctx)
		check(c.t, fetches.Err())
		for r := range fetches.RecordsAll() {
			records = append(records, r)
			if r.Offset+1 >= unread[r.Partition] {
				delete(unread, r.Partition)
			}
		}
	}
	return records
}

const patience = 4 * time.Minute

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func until(t *testing.T, what string, done func() bool) {
	t.Helper()
	ticker := time.NewTicker(200 * time.Millisecond)
	defer ticker.Stop()
	for start := time.Now(); !done(); <-ticker.C {
		if time.Since(start) > patience {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}
