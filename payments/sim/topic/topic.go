// Package topic models an Apache Kafka topic: idempotent producers, transactions and
// consumer isolation levels. It does no I/O and takes the current time as an argument.
//
// The model gives only the guarantees that Kafka documents. A batch resent with the same
// sequence number is dropped within one producer session. A record that the application
// sends again gets a new sequence number and is stored again; contents are never compared.
//
// Sources: kafka.apache.org/documentation, "Message Delivery Semantics" and the producer
// settings enable.idempotence, transactional.id and transaction.timeout.ms; KIP-98.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package topic

import (
	"errors"
	"hash/fnv"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// Isolation is a consumer's isolation.level.
type Isolation int

const (
	// ReadUncommitted is the isolation level at which a consumer sees every record, including
	// uncommitted and aborted ones. It is Kafka's default.
	ReadUncommitted Isolation = iota
	// ReadCommitted is the isolation level at which a consumer skips aborted records and stops at the
	// first open transaction.
	ReadCommitted
)

// The errors that the simulated broker returns. A call that returns one of them has written
// nothing.
var (
	// ErrFenced means that a newer session uses the transactional ID, or that the
	// transaction timed out (INVALID_PRODUCER_EPOCH).
	ErrFenced = errors.New("topic: producer fenced by a newer epoch")
	// ErrOutOfOrder means that an earlier batch is missing (OUT_OF_ORDER_SEQUENCE_NUMBER).
	ErrOutOfOrder = errors.New("topic: sequence number out of order; an earlier batch is missing")
	// ErrNoTransaction means that no transaction was started, or that it already ended with
	// the opposite outcome (INVALID_TXN_STATE).
	ErrNoTransaction = errors.New("topic: the producer has no open transaction to commit or abort")
)

// Session identifies one run of a producer, from [Topic.Open] until the producer restarts or is
// fenced.
type Session struct {
	// ProducerID is assigned by the broker. It survives restarts only for a producer with a
	// transactional ID.
	ProducerID int
	// Epoch numbers the sessions that use one transactional ID, from 0. A higher epoch fences the
	// lower ones.
	Epoch int
}

// Record is a message with its partition offset and the session that wrote it.
type Record struct {
	Offset  int
	Session Session
	queue.Message
}

// Topic is a partitioned log. Create one with [New]. It is not safe for concurrent use.
type Topic struct {
	timeout    time.Duration
	partitions [][]entry
	producers  []*producer // indexed by producer ID
	named      map[string]int
}

type entry struct {
	Record
	in *transaction // the transaction that wrote the record, or nil
}

type producer struct {
	epoch         int
	timedOut      bool // a timeout has ended the last session, so epoch is that of the next
	transactional bool
	next          []int // next expected sequence number for each partition
	last          *transaction
}

type transaction struct {
	began time.Time
	state state
}

type state int

const (
	notStarted state = iota
	open
	committed
	aborted
)

// New returns an empty topic. A transaction that is open for longer than timeout is aborted.
func New(partitions int, timeout time.Duration) *Topic {
	return &Topic{timeout: timeout, partitions: make([][]entry, partitions), named: map[string]int{}}
}

// PartitionOf returns the partition of a message group. All messages of a group go to one
// partition, which keeps them in order.
func (t *Topic) PartitionOf(group string) int {
	h := fnv.New32a()
	_, _ = h.Write([]byte(group))
	return int(h.Sum32() % uint32(len(t.partitions)))
}

// Partitions returns the number of partitions.
func (t *Topic) Partitions() int { return len(t.partitions) }

// Open starts a producer session. With a transactional ID, it fences the previous session
// and aborts its open transaction. An empty ID opens an idempotent, non-transactional
// producer.
func (t *Topic) Open(transactionalID string) Session {
	id, known := t.named[transactionalID]
	if !known {
		id = len(t.producers)
		t.producers = append(t.producers, &producer{
			transactional: transactionalID != "",
			next:          make([]int, len(t.partitions)),
			last:          &transaction{},
		})
		if transactionalID != "" {
			t.named[transactionalID] = id
		}
		return Session{ProducerID: id}
	}

	// A transaction timeout may already have fenced the previous session and advanced the epoch. In
	// that case, do not advance it again.
	p := t.producers[id]
	if !p.timedOut {
		p.fence()
	}
	p.timedOut = false
	return Session{ProducerID: id, Epoch: p.epoch}
}

// fence ends the producer's session and aborts its open transaction.
func (p *producer) fence() {
	if p.last.state == open {
		p.last.state = aborted
	}
	p.epoch++
	clear(p.next)
}

// Append writes a message to its group's partition. Sequence numbers start at 0 in each
// partition; a duplicate returns false and no error. For a transactional producer, Append
// starts a transaction if none is open.
func (t *Topic) Append(s Session, sequence int, m queue.Message, now time.Time) (written bool, err error) {
	p, err := t.current(s, now)
	if err != nil {
		return false, err
	}

	at := t.PartitionOf(m.Group)
	switch {
	case sequence < p.next[at]:
		return false, nil
	case sequence > p.next[at]:
		return false, ErrOutOfOrder
	}

	p.next[at]++
	e := entry{Record: Record{Offset: len(t.partitions[at]), Session: s, Message: m}}
	if p.transactional {
		if p.last.state != open {
			p.last = &transaction{began: now, state: open}
		}
		e.in = p.last
	}

	t.partitions[at] = append(t.partitions[at], e)
	return true, nil
}

// Commit makes the session's transaction visible to [ReadCommitted] consumers. It is
// idempotent.
func (t *Topic) Commit(s Session, now time.Time) error { return t.end(s, committed, now) }

// Abort ends the session's transaction and hides it from [ReadCommitted] consumers.
func (t *Topic) Abort(s Session, now time.Time) error { return t.end(s, aborted, now) }

// end commits or aborts the session's transaction, as how says. Repeating the same outcome is not
// an error.
func (t *Topic) end(s Session, how state, now time.Time) error {
	p, err := t.current(s, now)
	switch {
	case err != nil:
		return err
	case p.last.state != open && p.last.state != how:
		return ErrNoTransaction
	}
	p.last.state = how
	return nil
}

// current returns the session's producer, or ErrFenced if the session is stale.
func (t *Topic) current(s Session, now time.Time) (*producer, error) {
	t.expire(now)
	if p := t.producers[s.ProducerID]; p.epoch == s.Epoch {
		return p, nil
	}
	return nil, ErrFenced
}

// expire aborts transactions that have timed out.
func (t *Topic) expire(now time.Time) {
	for _, p := range t.producers {
		if p.last.state == open && now.Sub(p.last.began) >= t.timeout {
			p.fence()
			p.timedOut = true
		}
	}
}

// Read returns the visible records of a partition starting at offset from, and the offset
// for the next call.
func (t *Topic) Read(partition, from int, level Isolation, now time.Time) (seen []Record, next int) {
	t.expire(now)
	for at := from; at < len(t.partitions[partition]); at++ {
		e := t.partitions[partition][at]
		if level == ReadCommitted && e.in != nil {
			if e.in.state == open {
				return seen, at
			}
			if e.in.state == aborted {
				continue
			}
		}
		seen = append(seen, e.Record)
	}

	return seen, len(t.partitions[partition])
}
