package queue

import "time"

// Features describes what a driver guarantees beyond the package's contract. The zero value
// guarantees nothing more. The conformance suite verifies every feature that a driver declares.
type Features struct {
	// DedupWindow is how long after accepting a message the broker drops its duplicates.
	// Zero means no deduplication.
	DedupWindow time.Duration
	// DedupScope is the scope in which duplicates are detected.
	DedupScope DedupScope
	// DedupExtends reports that a duplicate restarts the window.
	DedupExtends bool
	// DedupEndsAtAck reports that the window ends early when the message is acknowledged.
	DedupEndsAtAck bool

	// Order is the ordering guarantee within a group.
	Order Order

	// MaxNackDelay caps the delay of Nack. Zero means that redelivery cannot be delayed.
	MaxNackDelay time.Duration
	// Visibility is the time after which an unacknowledged message is redelivered. Zero means that
	// a delivery lasts until the receiver disconnects.
	Visibility time.Duration
	// ExtendsVisibility reports that Extend restarts the visibility timeout.
	ExtendsVisibility bool

	// MaxMessageBytes is the largest body that is accepted together with 3,000 bytes of attributes
	// and headers. Zero means that the limit is unknown.
	MaxMessageBytes int
}

// DedupScope is the scope in which a broker detects duplicates, from weakest to strongest.
type DedupScope int

const (
	// DedupPerProducer detects duplicates within one producer session, like Kafka's idempotent
	// producer. It misses those from a restarted or different producer.
	DedupPerProducer DedupScope = iota
	// DedupPerGroup detects duplicates within a group, like SQS with DeduplicationScope=messageGroup.
	DedupPerGroup
	// DedupPerQueue detects duplicates across all producers and groups.
	DedupPerQueue
)

// Order is the ordering guarantee within a group, from weakest to strongest.
type Order int

const (
	// Unordered queues may deliver messages in any order.
	Unordered Order = iota
	// Ordered queues make first deliveries in order. A redelivery may follow later messages.
	Ordered
	// FIFO queues keep the order across redeliveries: while messages of a group are in flight or
	// delayed, no other Receive returns messages of that group.
	FIFO
)
