package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

// Source reads a topic for a job of package stream, by positions that the job's checkpoints hold: it needs no consumer
// group. Of all partitions the earliest event comes first, and a partition that has more waits for one that is
// behind: otherwise, after an outage, the events of the slower ones would be late.
type Source[E any] struct {
	topic   string
	options []kgo.Opt
	decode  func(queue.Message) stream.Event[E]
	admin   *kgo.Client
	client  *kgo.Client
	parts   map[int32]*part[E]
	// looked is when the partitions were last listed.
	looked time.Time
}

// part is a partition.
type part[E any] struct {
	// next is behind the last event that was given, fetched behind the last that was received, and end behind the last
	// that the broker has.
	next, fetched, end int64
	isRead             bool
	heads              []stream.Event[E]
	offsets            []int64
}

func (p *part[E]) isBehind() bool { return len(p.heads) == 0 && p.fetched < p.end }

const (
	lookEvery = time.Minute
	// sourceWait is how long Read waits for the broker.
	sourceWait = 250 * time.Millisecond
	// maxHeads is how many events of a partition wait for the others at most, and one fetch more.
	maxHeads = 10_000
)

// NewSource returns a source that reads the topic of the URL, which is as for [Open]. decode makes an event of each
// message. Further options of the client are applied last.
func NewSource[E any](url string, decode func(queue.Message) stream.Event[E], options ...kgo.Opt) (*Source[E], error) {
	topic, connect, err := parseURL(url)
	if err == nil && !validTopic(topic) {
		err = errors.New("the URL names no topic to read")
	}
	if err != nil {
		return nil, fmt.Errorf("queue/kafka: %w", err)
	}
	return &Source[E]{topic: topic, decode: decode, options: append(append([]kgo.Opt{
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.KeepControlRecords(), // they count as read
		kgo.ConsumeResetOffset(kgo.NoResetOffset()),
		kgo.MaxDecompressBatchBytes(maxBatch),
	}, connect...), options...)}, nil
}

// Close ends the connections. Seek opens new ones.
func (s *Source[E]) Close() {
	for _, c := range []*kgo.Client{s.admin, s.client} {
		if c != nil {
			c.Close()
		}
	}
	s.admin, s.client = nil, nil
}

// Seek implements [stream.Source]. A position that the topic does not have any more is an error with CodePermanent: the events in between are
// lost to the job.
func (s *Source[E]) Seek(ctx context.Context, at stream.Position) (err error) {
	s.Close()
	if s.parts, err = readPosition[E](at); err != nil {
		return err
	}
	if s.admin, err = kgo.NewClient(s.options...); err != nil {
		return broker.Unavailable("no client", err)
	}
	return s.look(ctx)
}

// readPosition reads "0:12,1:7": the next offset of each partition.
func readPosition[E any](at stream.Position) (map[int32]*part[E], error) {
	parts := map[int32]*part[E]{}
	for one := range strings.SplitSeq(string(at), ",") {
		if one == "" {
			continue
		}
		number, offset, _ := strings.Cut(one, ":")
		n, err := strconv.ParseInt(number, 10, 32)
		next, offsetErr := strconv.ParseInt(offset, 10, 64)
		if err != nil || offsetErr != nil || n < 0 || next < 0 {
			return nil, retryproof.Reject(retryproof.CodeInvalid, "the position "+strconv.Quote(string(at))+" is not that of a topic", nil)
		}
		parts[int32(n)] = &part[E]{next: next, fetched: next}
	}
	return parts, nil
}

func (s *Source[E]) position() stream.Position {
	var out []string
	for _, n := range slices.Sorted(maps.Keys(s.parts)) {
		out = append(out, fmt.Sprintf("%d:%d", n, s.parts[n].next))
	}
	return stream.Position(strings.Join(out, ","))
}

// look begins with the partitions that are not read yet.
func (s *Source[E]) look(ctx context.Context) error {
	ctx, cancel := broker.Bounded(ctx, answerTimeout)
	defer cancel()
	admin := kadm.NewClient(s.admin)
	starts, err := admin.ListStartOffsets(ctx, s.topic)
	ends, endErr := admin.ListCommittedOffsets(ctx, s.topic)
	if err := errors.Join(err, starts.Error(), endErr, ends.Error()); err != nil {
		return broker.Unavailable("the partitions of the topic cannot be listed", err)
	}
	begin := map[int32]kgo.Offset{}
	for n, start := range starts[s.topic] {
		p := s.parts[n]
		if p == nil {
			p = &part[E]{next: start.Offset, fetched: start.Offset}
			s.parts[n] = p
		}
		if p.next < start.Offset {
			return broker.Permanent(fmt.Sprintf("partition %d of the topic begins at %d by now, and %d was not read: recount, and begin anew", n, start.Offset, p.next), nil)
		}
		if !p.isRead {
			begin[n], p.isRead = kgo.NewOffset().At(p.next), true
		}
		p.end = max(p.end, ends[s.topic][n].Offset)
	}
	more := map[string]map[int32]kgo.Offset{s.topic: begin}
	s.looked = time.Now()
	if s.client != nil {
		s.client.AddConsumePartitions(more)
		return nil
	}
	if s.client, err = kgo.NewClient(append([]kgo.Opt{kgo.ConsumePartitions(more)}, s.options...)...); err != nil {
		return broker.Unavailable("no consumer", err)
	}
	return nil
}

// Read implements [stream.Source].
func (s *Source[E]) Read(ctx context.Context, limit int) ([]stream.Event[E], stream.Position, error) {
	if time.Since(s.looked) > lookEvery {
		if err := s.look(ctx); err != nil {
			return nil, "", err
		}
	}
	poll, cancel := context.WithTimeout(ctx, sourceWait)
	defer cancel()
	for first := true; first || s.earliest() == nil && poll.Err() == nil; first = false {
		if err := s.fetch(poll, limit); err != nil {
			return nil, "", err
		}
	}
	var out []stream.Event[E]
	for len(out) < limit {
		p := s.earliest()
		if p == nil {
			break
		}
		out = append(out, p.heads[0])
		p.next = p.offsets[0] + 1
		p.heads, p.offsets = p.heads[1:], p.offsets[1:]
	}
	return out, s.position(), nil
}

// earliest is the partition whose next event happened first; nil while one that is behind has none to compare.
func (s *Source[E]) earliest() (first *part[E]) {
	for _, n := range slices.Sorted(maps.Keys(s.parts)) {
		p := s.parts[n]
		if p.isBehind() {
			return nil
		}
		if len(p.heads) > 0 && (first == nil || p.heads[0].At.Before(first.heads[0].At)) {
			first = p
		}
	}
	return first
}

// fetch receives some of what the broker has. It only waits when there is nothing to give.
func (s *Source[E]) fetch(ctx context.Context, limit int) error {
	var full []int32
	for n, p := range s.parts {
		if len(p.heads) >= maxHeads {
			full = append(full, n)
		}
	}
	s.client.ResumeFetchPartitions(s.client.PauseFetchPartitions(nil))
	s.client.PauseFetchPartitions(map[string][]int32{s.topic: full})
	if s.earliest() != nil {
		ended, cancel := context.WithCancel(ctx)
		cancel()
		ctx = ended // only what was received already
	}
	fetches := s.client.PollRecords(ctx, limit)
	var errs []error
	fetches.EachPartition(func(f kgo.FetchTopicPartition) {
		if f.Err != nil && !errors.Is(f.Err, context.DeadlineExceeded) && !errors.Is(f.Err, context.Canceled) {
			errs = append(errs, f.Err)
		}
		p := s.parts[f.Partition]
		if p == nil {
			return
		}
		p.end = max(p.end, f.LastStableOffset)
		for _, r := range f.Records {
			p.fetched = r.Offset + 1
			if !r.Attrs.IsControl() {
				m, _ := read(r)
				p.heads, p.offsets = append(p.heads, s.decode(m)), append(p.offsets, r.Offset)
			}
		}
	})
	if err := errors.Join(errs...); err != nil {
		return broker.Unavailable("the topic cannot be read", err)
	}
	return nil
}

// Confirm implements [stream.Source]. The topic keeps events by its own settings.
func (*Source[E]) Confirm(context.Context, stream.Position) error { return nil }
