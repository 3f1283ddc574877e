package sim

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/payments/sim/topic"
	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
)

// Log makes producers write to a model of an Apache Kafka topic. Records that become visible to
// consumers are forwarded to the in-memory queue, which delivers them without deduplication.
type Log struct {
	// TransactionalID returns the Kafka transactional.id of a process's producer. If it is nil or
	// returns "", the producer is idempotent but not transactional.
	TransactionalID func(process string) string
	// Isolation is the consumers' isolation level.
	Isolation topic.Isolation
}

const (
	logPartitions = 3
	// logTimeout is how long a transaction may stay open in the Kafka-like log. It is Kafka's
	// default transaction.timeout.ms.
	logTimeout = time.Minute
)

// readLog forwards the records that have become visible in the Kafka-like log to the in-memory
// queue that workers consume.
func (w *World) readLog() {
	if w.log == nil {
		return
	}
	for i := range w.read {
		var records []topic.Record
		records, w.read[i] = w.log.Read(i, w.read[i], w.options.Log.Isolation, w.outside.clockNow())
		for _, r := range records {
			_ = w.sites[0].queue.Send(background, r.Message)
		}
		if len(records) > 0 {
			w.wakeRole("worker")
		}
	}
}

// queueOf returns a process's connection to its Region's queue.
func (w *World) queueOf(x *link) queue.Queue {
	q := faultyQueue{x, w.sites[x.p.region].queue}
	if w.log == nil {
		return q
	}
	p := &logProducer{faultyQueue: q}
	if of := w.options.Log.TransactionalID; of != nil {
		p.transactionalID = of(x.p.Name)
	}
	p.open()
	return p
}

// logProducer models a Kafka producer. It opens a session at startup and after each failed send.
type logProducer struct {
	faultyQueue
	transactionalID string
	session         topic.Session
	next            [logPartitions]int // next sequence number for each partition
	lost            bool
}

func (l *logProducer) open() {
	l.session, l.next, l.lost = l.w.log.Open(l.transactionalID), [logPartitions]int{}, false
}

// Send appends the messages to the Kafka-like log. A transactional producer uses one transaction
// per message.
func (l *logProducer) Send(ctx context.Context, messages ...queue.Message) error {
	return queue.SendEach(messages, func(m queue.Message) error { return l.sendOne(ctx, m) })
}

// sendOne appends m to the Kafka-like log, and commits it if the producer is transactional. After a
// failure, the next send opens a new producer session, in which the log no longer recognizes m as a
// duplicate.
func (l *logProducer) sendOne(ctx context.Context, m queue.Message) error {
	w := l.w
	if l.lost {
		l.open()
	}

	s, at := l.session, w.log.PartitionOf(m.Group)
	sequence := l.next[at]
	l.next[at]++
	reach := func() error {
		w.audit.sent(m)
		written, err := w.log.Append(s, sequence, m, w.outside.clockNow())
		if err == nil && !written {
			w.counts.LogDuplicates++
		}
		return err
	}

	if w.duplicated() {
		w.After(w.extent(2*time.Second), func() {
			_ = reach() // no caller waits for the network's duplicate
			w.readLog()
			w.record(l.p.Name, OpLogAppend, OutcomeDuplicate, m.ID)
		})
	}
	if l.transactionalID != "" {
		// An abandoned transaction blocks later records until it times out.
		w.After(2*logTimeout, w.readLog)
	}

	err := l.retry(ctx, OpLogAppend, m.ID, reach)
	if err == nil && l.transactionalID != "" {
		err = l.retry(ctx, OpLogCommit, m.ID, func() error { return w.log.Commit(s, w.outside.clockNow()) })
	}
	l.lost = err != nil
	return err
}

// retry makes up to three attempts at a call, like a Kafka client's internal retries.
func (l *logProducer) retry(ctx context.Context, op, subject string, do func() error) error {
	var err error
	for range 3 {
		err = l.do(ctx, "queue", op, subject, func() error {
			defer l.w.readLog()
			return do()
		})
		if err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

// withoutDedup returns c with deduplication disabled.
func withoutDedup(c queuememory.Config) queuememory.Config {
	f := queuememory.SQSFIFO()
	if c.Features != nil {
		f = *c.Features
	}
	f.DedupWindow, f.DedupScope = 0, queue.DedupPerProducer
	c.Features = &f
	return c
}

// drawQueue randomly chooses the queue's features, such as deduplication and ordering, and whether
// producers write to a Kafka-like [Log]. The service must be correct with any of them.
func (p *Plan) drawQueue(r dice) {
	if r.oneIn(2) {
		return // an SQS FIFO queue
	}
	f := queuememory.SQSFIFO()
	f.DedupWindow = oneOf(r, 0, 10*time.Second, 2*time.Minute, 5*time.Minute)
	f.DedupScope = oneOf(r, queue.DedupPerGroup, queue.DedupPerQueue)
	f.DedupExtends, f.DedupEndsAtAck = r.oneIn(4), r.oneIn(4)
	f.Order = queue.Order(r.IntN(3))
	f.Visibility, f.ExtendsVisibility = r.seconds(5, 59), r.oneIn(2)
	if r.oneIn(2) {
		f.MaxNackDelay = 0
	}
	p.Queue.Features = &f
	if !r.oneIn(3) {
		return
	}
	p.Log = &Log{Isolation: oneOf(r, topic.ReadUncommitted, topic.ReadCommitted)}
	if r.oneIn(2) {
		p.Log.TransactionalID = func(process string) string { return process }
	}
}
