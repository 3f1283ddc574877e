package sim

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/retryproof/retryproof/queue"
	queuememory "github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/sim/topic"
)

// Log lets processes send to a log, as Apache Kafka is one. What its readers see is handed
// to the queue in memory, which delivers it and has no window then.
type Log struct {
	// TransactionalID is the transactional.id of a process; "" is an idempotent producer
	// without transactions. Defaults to that for all.
	TransactionalID func(process string) string
	// Isolation is the readers' isolation level.
	Isolation topic.Isolation
}

const (
	logPartitions = 3
	// logTimeout is Kafka's default transaction.timeout.ms.
	logTimeout = time.Minute
)

// readLog hands on what readers see by now.
func (w *World) readLog() {
	if w.log == nil {
		return
	}
	for i := range w.read {
		var records []topic.Record
		records, w.read[i] = w.log.Read(i, w.read[i], w.options.Log.Isolation, w.outside.clockNow())
		for _, r := range records {
			_ = w.places[0].queue.Send(background, r.Message)
		}
		if len(records) > 0 {
			w.stir("worker")
		}
	}
}

// queueOf is the queue as a process reaches it.
func (w *World) queueOf(x *seam) queue.Queue {
	q := queueSeam{x, w.places[x.p.region].queue}
	if w.log == nil {
		return q
	}
	p := &logProducer{queueSeam: q}
	if of := w.options.Log.TransactionalID; of != nil {
		p.transactionalID = of(x.p.Name)
	}
	p.open()
	return p
}

// logProducer is what a client library does for one process. Its session begins with the
// process, and anew when nobody knows what became of a batch.
type logProducer struct {
	queueSeam
	transactionalID string
	session         topic.Session
	next            [logPartitions]int // sequence number by partition
	lost            bool
}

func (p *logProducer) open() {
	p.session, p.next, p.lost = p.x.w.log.Open(p.transactionalID), [logPartitions]int{}, false
}

// Send appends the message, in a transaction of its own when there are any.
func (p *logProducer) Send(ctx context.Context, m queue.Message) error {
	w := p.x.w
	if p.lost {
		p.open()
	}
	s, at := p.session, w.log.PartitionOf(m.Group)
	sequence := p.next[at]
	p.next[at]++
	reach := func() error {
		w.audit.sent(m)
		written, err := w.log.Append(s, sequence, m, w.outside.clockNow())
		if err == nil && !written {
			w.counts.LogRepeats++
		}
		return err
	}
	if w.copied() {
		w.After(w.extent(2*time.Second), func() {
			_ = reach()
			w.readLog()
			w.note(p.x.p.Name, "log append", "copy", m.ID)
		})
	}
	if p.transactionalID != "" {
		w.After(2*logTimeout, w.readLog) // what this one has held back, if it stays open
	}
	err := p.insist(ctx, "log append", m.ID, reach)
	if err == nil && p.transactionalID != "" {
		err = p.insist(ctx, "log commit", m.ID, func() error { return w.log.Commit(s, w.outside.clockNow()) })
	}
	p.lost = err != nil
	return err
}

// insist makes one call, and repeats it when it fails, as the client library does by
// itself.
func (p *logProducer) insist(ctx context.Context, op, about string, do func() error) error {
	var err error
	for range 3 {
		err = p.x.do(ctx, "queue", op, about, func() error {
			err := do()
			p.x.w.readLog()
			return err
		})
		if err == nil || ctx.Err() != nil {
			break
		}
	}
	return err
}

// unfiltered is a queue that takes whatever readers see.
func unfiltered(c queuememory.Config) queuememory.Config {
	f := queuememory.SQSFIFO()
	if c.Features != nil {
		f = *c.Features
	}
	f.DedupWindow, f.DedupScope = 0, queue.DedupPerProducer
	c.Features = &f
	return c
}

// drawQueue draws what the queue does by itself: a payment needs none of it.
func (p *Plan) drawQueue(r *rand.Rand) {
	if r.IntN(2) == 0 {
		return // an SQS FIFO queue
	}
	f := queuememory.SQSFIFO()
	f.DedupWindow = []time.Duration{0, 10 * time.Second, 2 * time.Minute, 5 * time.Minute}[r.IntN(4)]
	f.DedupScope = []queue.DedupScope{queue.DedupPerGroup, queue.DedupPerQueue}[r.IntN(2)]
	f.DedupExtends, f.DedupEndsAtAck = r.IntN(4) == 0, r.IntN(4) == 0
	f.Order = queue.Order(r.IntN(3))
	f.Visibility, f.ExtendsVisibility = time.Duration(5+r.IntN(55))*time.Second, r.IntN(2) == 0
	if r.IntN(2) == 0 {
		f.MaxNackDelay = 0
	}
	p.Queue.Features = &f
	if r.IntN(3) > 0 {
		return
	}
	p.Log = &Log{Isolation: []topic.Isolation{topic.ReadUncommitted, topic.ReadCommitted}[r.IntN(2)]}
	if r.IntN(2) == 0 {
		p.Log.TransactionalID = func(process string) string { return process }
	}
}
