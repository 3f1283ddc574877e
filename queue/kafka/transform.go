package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/plugin/kslog"

	"github.com/retryproof/retryproof/queue/internal/broker"
)

// Transform turns a record into the records that follow from it, none when nothing does.
// Each names its topic. It runs again when its transaction is given up, so it must not act
// outside. An error gives up the transaction, and the record comes again: one that can never
// be read should rather be written to a topic for those.
type Transform func(ctx context.Context, r *kgo.Record) ([]*kgo.Record, error)

// TransformerConfig of a [Transformer].
type TransformerConfig struct {
	// Group is the consumer group that shares the work. It must be given.
	Group string
	// TransactionalID names this instance, and must be given: two that run at the same time
	// need different ones. A new instance with the name of an old one ends what that has
	// left open, and fences it.
	TransactionalID string
	// Batch is the most records of one transaction. Defaults to 500.
	Batch int
	// Timeout is how long a transaction may take. When an instance dies and none of its
	// name comes back, readers of its output wait for so long. Defaults to 40 seconds.
	Timeout time.Duration
	// MaxWait is how long RunOnce waits when nothing is there. Defaults to 250
	// milliseconds.
	MaxWait time.Duration
	// Log is told what the client has to say. Defaults to a logger that writes nothing.
	Log *slog.Logger
}

func (c TransformerConfig) withDefaults() TransformerConfig {
	c.Batch = cmp.Or(c.Batch, 500)
	c.Timeout = cmp.Or(c.Timeout, 40*time.Second)
	c.MaxWait = cmp.Or(c.MaxWait, 250*time.Millisecond)
	c.Log = cmp.Or(c.Log, slog.New(slog.DiscardHandler))
	return c
}

// Validate returns all that is wrong with the configuration.
func (c TransformerConfig) Validate() error {
	c = c.withDefaults()
	var p broker.Problems
	p.Check(c.Group != "" && c.TransactionalID != "", "Group and TransactionalID must be given")
	p.Check(c.Batch >= 1, "Batch >= 1 must hold, Batch is %d", c.Batch)
	p.Check(c.Timeout >= time.Second && c.MaxWait >= time.Millisecond,
		"Timeout >= 1s and MaxWait >= 1ms must hold, they are %v and %v", c.Timeout, c.MaxWait)
	return p.Err()
}

// Transformer reads one topic and writes others. What it writes and how far it has read are
// committed in one transaction of Kafka, so a reader with isolation level read_committed
// sees the output of each record once, whatever crashes. A reader with Kafka's own default,
// read_uncommitted, also sees what was given up.
//
// That holds from topic to topic only. Whoever acts on the output outside of Kafka needs an
// inbox, and a record that was sent twice to the topic that is read gives its output twice.
type Transformer struct {
	cfg       TransformerConfig
	transform Transform
	options   []kgo.Opt
	session   *kgo.GroupTransactSession // nil until it is needed, and after it has failed
	fenced    error
}

// NewTransformer returns one that reads the topic of the URL, which is as for [Open]. Further
// options of the client are applied last.
func NewTransformer(url string, cfg TransformerConfig, transform Transform, options ...kgo.Opt) (*Transformer, error) {
	topic, connect, err := ParseURL(url)
	if err == nil && !validTopic(topic) {
		err = errors.New("the URL names no topic to read")
	}
	if err := errors.Join(err, cfg.Validate()); err != nil {
		return nil, fmt.Errorf("queue/kafka: %w", err)
	}
	cfg = cfg.withDefaults()
	return &Transformer{cfg: cfg, transform: transform, options: append(append([]kgo.Opt{
		kgo.WithLogger(kslog.New(cfg.Log)),
		kgo.ConsumeTopics(topic),
		kgo.ConsumerGroup(cfg.Group),
		kgo.SessionTimeout(session),
		kgo.HeartbeatInterval(session / 5),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.TransactionalID(cfg.TransactionalID),
		kgo.TransactionTimeout(cfg.Timeout),
		kgo.ProducerLinger(0),
	}, connect...), options...)}, nil
}

// RunOnce transforms what is there, at most one batch, and returns how many records it has
// read for good. It returns 0 without an error when the group moved a partition meanwhile:
// the records come again, here or elsewhere. After an error it may be called again, unless
// another instance has taken the TransactionalID: then the error stays. It must not be called
// by two at a time.
func (t *Transformer) RunOnce(ctx context.Context) (int, error) {
	if t.fenced != nil {
		return 0, t.fenced
	}
	if t.session == nil {
		session, err := kgo.NewGroupTransactSession(t.options...)
		if err != nil {
			return 0, fmt.Errorf("queue/kafka: %w", err)
		}
		t.session = session
	}
	wait, cancel := context.WithTimeout(ctx, t.cfg.MaxWait)
	fetches := t.session.PollRecords(wait, t.cfg.Batch)
	cancel()
	if fetches.Empty() {
		if wait.Err() != nil {
			return 0, nil
		}
		return 0, fetches.Err()
	}
	if err := t.session.Begin(); err != nil {
		return 0, t.failed(err)
	}
	err := t.write(ctx, fetches)
	// A client that is not told how the transaction ended cannot be used again.
	end, cancel := context.WithTimeout(context.WithoutCancel(ctx), t.cfg.Timeout)
	defer cancel()
	committed, endErr := t.session.End(end, kgo.TransactionEndTry(err == nil))
	if endErr != nil {
		return 0, t.failed(errors.Join(err, endErr))
	}
	if !committed {
		return 0, err
	}
	return fetches.NumRecords(), nil
}

// write transforms the records and hands what follows from them to the client. What the
// brokers refuse is known when it returns.
func (t *Transformer) write(ctx context.Context, fetches kgo.Fetches) error {
	var out []*kgo.Record
	for in := range fetches.RecordsAll() {
		records, err := t.transform(ctx, in)
		if err != nil {
			return fmt.Errorf("queue/kafka: record %d of %s/%d: %w", in.Offset, in.Topic, in.Partition, err)
		}
		out = append(out, records...)
	}
	return t.session.ProduceSync(ctx, out...).FirstErr()
}

// failed ends a session that cannot be used again.
func (t *Transformer) failed(err error) error {
	t.session.Close()
	t.session = nil
	err = fmt.Errorf("queue/kafka: the transaction: %w", err)
	if errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) {
		t.fenced = fmt.Errorf("another instance has taken the TransactionalID %s: %w", t.cfg.TransactionalID, err)
		return t.fenced
	}
	return err
}

// Close leaves the group. A transaction that is open is given up.
func (t *Transformer) Close() {
	if t.session != nil {
		t.session.Close()
	}
}
