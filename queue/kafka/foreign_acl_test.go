package kafka_test

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof/internal/testing/testservice"
	"github.com/retryproof/retryproof/queue/kafka"
	"github.com/retryproof/retryproof/retrytype"
)

// allow gives the user of testservice.KafkaSASL an operation on a resource, and waits until the broker
// knows of that.
func (o *theirs) allow(operation kadm.ACLOperation, resource *kadm.ACLBuilder) {
	acl := resource.Allow("User:service").AllowHosts("*").Operations(operation).ResourcePatternType(kadm.ACLPatternLiteral)
	_, err := o.admin.CreateACLs(o.t.Context(), acl)
	check(o.t, err)

	until(o.t, "the ACL", func() bool {
		found, err := o.admin.DescribeACLs(o.t.Context(), acl)
		return err == nil && len(found[0].Described) > 0
	})
}

func TestForeign_ReadingNamesEachMissingRight(t *testing.T) {
	t.Parallel()
	url, o := testservice.KafkaSASL(t), newTheirs(t, testservice.Kafka(t), 1, nil)
	o.add(0, "a")
	cfg := o.reader(longAgo)

	_, err := kafka.Open(t.Context(), url, cfg)
	expectNames(t, err, o.topic, "Read")

	o.allow(kadm.OpDescribe, kadm.NewACLs().Topics(o.topic))
	_, err = kafka.Open(t.Context(), url, cfg)
	expectNames(t, err, o.topic, "Read")

	o.allow(kadm.OpRead, kadm.NewACLs().Topics(o.topic))
	expectRunFails(t, openForeign(t, url, cfg), "credit", o.group, "Read")

	o.allow(kadm.OpDescribe, kadm.NewACLs().Groups(o.group))
	expectRunFails(t, openForeign(t, url, cfg), "credit", o.group, "Read")

	o.allow(kadm.OpRead, kadm.NewACLs().Groups(o.group))
	q := openForeign(t, url, cfg)
	check(t, q.Subscribe(t.Context(), "test/credit"))
	expect(t, q, "a")
	until(t, "no lag", func() bool {
		lag, err := q.Lag(t.Context(), "test/credit")
		return err == nil && lag == 0
	})
}

// A service that restarts while another team's cluster is down must still serve its other topics.
func TestForeign_WriterOpensWhileClusterIsDown(t *testing.T) {
	t.Parallel()
	url, o := testservice.Kafka(t), newTheirs(t, testservice.Kafka(t), 1, nil)

	var up atomic.Bool
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		if !up.Load() {
			return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}

	cfg := kafka.Config{Topic: o.topic, Foreign: &kafka.Foreign{}, Logger: o.log.Logger()}
	q := openForeign(t, url, cfg, kgo.Dialer(dial))
	if !o.log.Has("wait in the outbox") {
		t.Errorf("Open did not report the outage: %s", &o.log)
	}
	if err := q.Send(t.Context(), message("a", "g")); retrytype.CodeOf(err) != retrytype.CodeUnavailable {
		t.Errorf("Send: got %v, want %v", err, retrytype.CodeUnavailable)
	}

	up.Store(true)
	send(t, q, message("a", "g"))

	cfg.Topic += "-mistyped"
	_, err := kafka.Open(t.Context(), url, cfg)
	expectNames(t, err, cfg.Topic)
}

func TestForeign_WritingNamesMissingRight(t *testing.T) {
	t.Parallel()
	url, o := testservice.KafkaSASL(t), newTheirs(t, testservice.Kafka(t), 1, nil)
	cfg := kafka.Config{Topic: o.topic, Foreign: &kafka.Foreign{}, Logger: o.log.Logger()}

	q := openForeign(t, url, cfg)
	if !o.log.Has("to Write it") {
		t.Errorf("Open did not report the missing right: %s", &o.log)
	}
	err := q.Send(t.Context(), message("a", "g"))
	expectNames(t, err, o.topic, "Write")
	if retrytype.CodeOf(err) != retrytype.CodeUnavailable {
		t.Errorf("Send: got %v, want %v", err, retrytype.CodeUnavailable)
	}

	o.allow(kadm.OpWrite, kadm.NewACLs().Topics(o.topic))
	send(t, q, message("a", "g"))
}
