package check

import (
	"cmp"
	"time"
)

// Config describes a system's timing settings. A zero field takes its documented default. If it has
// none, rules that need it report [CodeNotStated]. A nil section means that the system has no such
// component. Use deadline.Forever for an unlimited duration.
type Config struct {
	// Client sends and retries requests.
	Client Client `json:"client"`
	// Server is the API that handles the client's requests.
	Server Server `json:"server"`
	// PSP is the external provider that the server calls with an idempotency key, such as a payment
	// service provider (card processor).
	PSP *PSP `json:"psp"`
	// Resolver is the background process that queries the external provider about calls whose outcome
	// is unknown.
	Resolver *Resolver `json:"resolver"`
	// Relay publishes events from the transactional outbox.
	Relay *Relay `json:"relay"`
	// Queue delivers messages from the relay to the worker.
	Queue *Queue `json:"queue"`
	// Worker consumes the messages that the queue delivers.
	Worker *Worker `json:"worker"`
	// Inbox is the table in which the worker records the IDs of handled messages, to skip
	// duplicates.
	Inbox *Inbox `json:"inbox"`
	// Cache is a Valkey or Redis server that stores idempotency keys or the IDs of handled messages.
	Cache *Cache `json:"dedup_cache"`
}

// Client describes the caller's retry behaviour.
type Client struct {
	// Timeout is the time limit for one attempt. No default.
	Timeout time.Duration `json:"timeout"`
	// RetryHorizon is the longest time between the first attempt and the arrival of a retry,
	// including manual retries by a user. That retry may start up to Server.Deadline later. No
	// default.
	RetryHorizon time.Duration `json:"retry_horizon"`
}

// Server describes the API that handles requests.
type Server struct {
	// Stamp selects where a request's arrival time, from which Deadline and Lease count, is
	// recorded: "balancer" (by the load balancer's clock), "accept" (when the server has read the
	// headers) or "pickup" (when a thread starts processing). Defaults to "accept".
	Stamp string `json:"stamp" enum:"balancer,accept,pickup"`
	// WaitBeforeStamp is the longest delay from a client sending a request until its arrival time is
	// recorded. That is the network delay if Stamp is "balancer", plus the load balancer's queue if
	// it is "accept", plus the server's queue too if it is "pickup". No default.
	WaitBeforeStamp time.Duration `json:"wait_before_stamp"`
	// WaitBeforeQueue is the longest delay before a request reaches the server's queue: the network
	// plus the load balancer's queue. ShedAfter does not limit this delay, so the client timeout
	// rule takes ShedAfter into account only when this field is set. No default.
	WaitBeforeQueue time.Duration `json:"wait_before_queue"`
	// ShedAfter is how long a request may wait in the server's queue before it is rejected. If
	// arrival times are recorded after that queue (Stamp is "pickup"), they are therefore at most
	// WaitBeforeQueue + ShedAfter later than the client's send. Defaults to no load shedding.
	ShedAfter time.Duration `json:"shed_after"`
	// Deadline is how long after its arrival a request may begin a side effect.
	// Defaults to 5 s.
	Deadline time.Duration `json:"deadline"`
	// Lease is how long after its arrival a request owns its idempotency key, so that no retry can
	// take over the work. Defaults to Deadline.
	Lease time.Duration `json:"lease"`
	// Margin is how long another process waits after a request's lease has expired before it takes
	// over the request, to allow for clock skew. Defaults to 1 s.
	Margin time.Duration `json:"margin"`
	// ClockOffset is the maximum skew between any two clocks. Defaults to the larger of Margin and
	// 1 s.
	ClockOffset time.Duration `json:"clock_offset"`
	// BalancerTimeout is the load balancer's request timeout. Defaults to none.
	BalancerTimeout time.Duration `json:"balancer_timeout"`
	// ResponseTTL is how long responses are stored for replay. Defaults to 24 h.
	ResponseTTL time.Duration `json:"response_ttl"`
	// Guard selects what keeps a late retry from executing as a new request: "durable" (a database
	// row kept as long as the business record, such as the payment), "window" (an idempotency key
	// that expires) or "none" (only the external provider's own deduplication). Defaults to
	// "durable".
	Guard string `json:"guard" enum:"durable,window,none"`
	// GuardMemory is how long a retry is still recognized as a duplicate. Defaults to forever if
	// Guard is "durable" and to ResponseTTL if it is "window". For "none" it defaults to, and is
	// capped at, PSP.KeyWindow.
	GuardMemory time.Duration `json:"guard_memory"`
}

// PSP describes the external provider that the server calls, such as a payment service provider.
type PSP struct {
	// Timeout is the time limit for one call. No default.
	Timeout time.Duration `json:"timeout"`
	// CutOff selects when a call to the provider is cancelled: "timeout" (after Timeout) or "lease"
	// (after Timeout or when the calling process's lease on the request expires, whichever is first).
	// Defaults to "timeout".
	CutOff string `json:"cut_off" enum:"timeout,lease"`
	// KeyWindow is how long the provider retains idempotency keys. Defaults to 24 h.
	KeyWindow time.Duration `json:"key_window"`
	// WindowMargin is a safety margin before the provider expires an idempotency key. Once less than
	// this remains of KeyWindow, a call with an unknown outcome is looked up instead of retried.
	// Defaults to 1 h.
	WindowMargin time.Duration `json:"window_margin"`
	// Rate is the external provider's rate limit, in requests per second. Defaults to unlimited.
	Rate float64 `json:"rate"`
}

// Resolver describes the background process that queries the provider about calls whose outcome is
// unknown.
type Resolver struct {
	// Lease is how long one resolver process owns an operation with an unknown outcome before
	// another may take it over. Defaults to 15 s.
	Lease time.Duration `json:"lease"`
	// Rate limits the status queries per second that all resolver processes together send to the
	// external provider. Defaults to 5.
	Rate float64 `json:"rate"`
}

// Relay describes the background task that sends events from the transactional outbox to the queue.
type Relay struct {
	// Lease is how long one relay process has to send a batch of outbox events before another may
	// take the batch over. Defaults to 15 s.
	Lease time.Duration `json:"lease"`
	// SendTimeout limits one send to the queue. Defaults to 5 s or a third of Lease, whichever is
	// shorter.
	SendTimeout time.Duration `json:"send_timeout"`
}

// Queue describes the message broker.
type Queue struct {
	// Retention is the longest time between the first and last delivery of a message that was sent
	// once. No default.
	Retention time.Duration `json:"retention"`
	// RedriveWithin is how long after its first send a dead-lettered message may still be redriven
	// (sent again), from the queue or from the outbox. Defaults to no redrives.
	RedriveWithin time.Duration `json:"redrive_within"`
	// DedupWindow is how long the broker drops duplicate sends of a message ID. It does not prevent
	// redeliveries. Defaults to no deduplication.
	DedupWindow time.Duration `json:"dedup_window"`
	// Visibility is how long a delivered message is hidden from other consumers. Defaults to 30 s.
	Visibility time.Duration `json:"visibility"`
}

// Worker describes the message consumer.
type Worker struct {
	// Time is the longest time from a message's delivery until the consumer acknowledges it,
	// including the wait behind other messages in the batch. No default.
	Time time.Duration `json:"time"`
}

// Inbox describes the consumer's deduplication table.
type Inbox struct {
	// Retention is how long message IDs are kept. Defaults to 30 days.
	Retention time.Duration `json:"retention"`
}

// Cache describes a Valkey or Redis server.
type Cache struct {
	// Holds is what the cache stores: "dedup" (the only record that work was done) or "responses"
	// (copies that can be rebuilt). Defaults to "dedup".
	Holds string `json:"holds" enum:"dedup,responses"`
	// MaxMemoryPolicy is the server's maxmemory-policy. No default, because managed services often
	// override the stock value, noeviction.
	MaxMemoryPolicy string `json:"maxmemory_policy" enum:"noeviction,allkeys-lru,allkeys-lfu,allkeys-random,volatile-lru,volatile-lfu,volatile-random,volatile-ttl,allkeys-lrm,volatile-lrm"`
}

// withDefaults returns a deep copy of c with defaults applied.
func (c Config) withDefaults() Config {
	s := &c.Server
	s.Stamp = cmp.Or(s.Stamp, "accept")
	s.Deadline = cmp.Or(s.Deadline, 5*time.Second)
	s.Lease = cmp.Or(s.Lease, s.Deadline)
	s.Margin = cmp.Or(s.Margin, time.Second)
	s.ResponseTTL = cmp.Or(s.ResponseTTL, 24*time.Hour)
	s.Guard = cmp.Or(s.Guard, "durable")
	if p := clone(&c.PSP); p != nil {
		p.CutOff = cmp.Or(p.CutOff, "timeout")
		p.KeyWindow = cmp.Or(p.KeyWindow, 24*time.Hour)
		p.WindowMargin = cmp.Or(p.WindowMargin, time.Hour)
	}

	if r := clone(&c.Resolver); r != nil {
		r.Lease = cmp.Or(r.Lease, 15*time.Second)
		r.Rate = cmp.Or(r.Rate, 5)
	}
	if r := clone(&c.Relay); r != nil {
		r.Lease = cmp.Or(r.Lease, 15*time.Second)
		r.SendTimeout = cmp.Or(r.SendTimeout, min(5*time.Second, r.Lease/3))
	}

	if q := clone(&c.Queue); q != nil {
		q.Visibility = cmp.Or(q.Visibility, 30*time.Second)
	}
	if i := clone(&c.Inbox); i != nil {
		i.Retention = cmp.Or(i.Retention, 30*24*time.Hour)
	}
	if k := clone(&c.Cache); k != nil {
		k.Holds = cmp.Or(k.Holds, "dedup")
	}

	return c
}

// clone points *p at a shallow copy of its value and returns the new pointer, or nil if *p is nil.
func clone[T any](p **T) *T {
	if *p != nil {
		*p = new(**p)
	}
	return *p
}
