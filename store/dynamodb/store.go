// Package dynamodb keeps rows in one table of Amazon DynamoDB (aws-sdk-go-v2).
//
// Promises: those of [store.DB], and more: a list along any index is strongly consistent. A decision is
// one TransactWriteItems, whose conditions say that everything that it has read is as it was. A
// transaction whose answer is lost is repeated with its ClientRequestToken, so that it lands once. A sum
// that many add to at the same time, such as a merchant's balance, is spread over partitions and added up
// when it is read; one that needs more than 64 bits is still refused.
//
// Does not promise: decisions that change more than a transaction holds, 100 items of 400 KB and 4 MB, where each
// entry of an index is an item: they are refused before anything is sent. Nor the order of the bytes between two
// texts in a key that have at least 240 bytes and begin with the same 208: it is that of their digests. Nor other
// Regions: a global table copies item by item, so that a replica may show half of a transaction. Read and write
// in one Region.
//
// Nothing expires by itself: [store.Pruner] deletes what is old, and a concept may have to keep a part of it. So the
// table needs no TTL attribute and should have none.
//
// Crash points: a transaction is there whole or not at all. A program that ends before its answer finds out
// by the next read.
package dynamodb

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	awsconfig "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb"
	"github.com/aws/aws-sdk-go-v2/service/dynamodb/types"

	"github.com/retryproof/retryproof/store"
)

// Store is an open database. Safe for concurrent use.
type Store struct {
	store.DB
	db *database
}

type database struct {
	store.Instance
	client     *dynamodb.Client
	retryer    aws.Retryer
	config     Config
	partitions int
	// single: the table has no transactions; see Strong.
	single bool
}

// Open opens Config.URL, with credentials from where the AWS SDK looks for them.
func Open(ctx context.Context, config Config) (*Store, error) {
	config, to, err := config.at()
	if err != nil {
		return nil, err
	}
	// One try must not take all the time of an operation.
	client := awshttp.NewBuildableClient().WithTimeout(5 * time.Second)
	from, err := awsconfig.LoadDefaultConfig(ctx, awsconfig.WithHTTPClient(client), awsconfig.WithRegion(to.Region))
	if err != nil {
		return nil, store.Unavailable(fmt.Errorf("the AWS configuration: %w", err))
	}
	return New(ctx, dynamodb.NewFromConfig(from, func(o *dynamodb.Options) {
		if to.Endpoint != "" {
			o.BaseEndpoint = &to.Endpoint
		}
	}), config)
}

// New keeps rows in a DynamoDB table that a client of yours leads to.
func New(ctx context.Context, client *dynamodb.Client, config Config) (*Store, error) {
	if err := config.validate(); err != nil {
		return nil, err
	}
	d := &database{client: client, retryer: repeats(), config: config.withDefaults()}
	d.Start(d.config.Clock.Now())
	s := &Store{db: d, DB: store.GroupCommit(d, store.GroupConfig{
		Lanes:            d.config.Lanes,
		Max:              d.config.MaxGroup,
		Instance:         &d.Instance,
		WriteSpeculative: d.writeSpeculative,
	})}
	err := s.checkTables(ctx)
	if err == nil && !config.SkipSchemaCheck {
		err = store.LoadID(ctx, d, &d.Instance, d.config.Rand)
	}
	if err != nil {
		return nil, err
	}
	return s, nil
}

// Close does nothing: the client's connections are its own.
func (s *Store) Close() error { return nil }

// Update implements [store.DB].
func (d *database) Update(ctx context.Context, op store.Op) error {
	return store.Run(ctx, &d.Instance, op, func(ctx context.Context) (store.Session, error) {
		if ctx.Err() != nil {
			return nil, store.Unavailable(context.Cause(ctx))
		}
		return d.session(op.Wait), nil
	})
}

// Read implements [store.DB].
func (d *database) Read(ctx context.Context, keys ...store.Key) ([]store.Row, error) {
	return store.ReadSorted(keys, func(keys []store.Key) ([]store.Row, error) { return d.session(0).Read(ctx, keys) })
}

// writeSpeculative commits writes without reading first; see [store.GroupConfig].
func (d *database) writeSpeculative(ctx context.Context, writes []store.Write) error {
	return d.session(store.ShortWait).Write(ctx, writes)
}

func (d *database) session(wait time.Duration) *session {
	return &session{d: d, wait: cmp.Or(wait, d.config.ConflictTimeout), seen: map[place]item{}, tables: map[place]*store.Schema{}}
}

// session is one decision. It holds no lock, and remembers what it has read.
type session struct {
	d      *database
	wait   time.Duration
	seen   map[place]item
	tables map[place]*store.Schema
}

// Read implements store.Session. What was read before is read again, so that the decision sees one
// moment, also when it writes nothing.
func (s *session) Read(ctx context.Context, keys []store.Key) ([]store.Row, error) {
	all := slices.Collect(maps.Keys(s.seen))
	for _, k := range keys {
		for _, p := range s.d.places(k) {
			if _, known := s.tables[p]; !known {
				s.tables[p] = k.Table
				all = append(all, p)
			}
		}
	}
	got, err := s.d.get(ctx, s.wait, all)
	if err != nil {
		return nil, err
	}
	for i, p := range all {
		if was, known := s.seen[p]; known && !reflect.DeepEqual(was, got[i]) {
			return nil, store.ErrRaced
		}
		s.seen[p] = got[i]
	}
	rows := make([]store.Row, len(keys))
	for i, k := range keys {
		var parts []item
		for _, p := range s.d.places(k) {
			parts = append(parts, s.seen[p])
		}
		rows[i] = rowOf(k.Table, parts...)
	}
	return rows, nil
}

// Write implements store.Session. From here on the caller's context does not count: a request that is
// broken off may land.
func (s *session) Write(ctx context.Context, writes []store.Write) error {
	return s.write(ctx, writes, nil)
}

// write commits writes together with actions of the program's own.
func (s *session) write(ctx context.Context, writes []store.Write, own []types.TransactWriteItem) error {
	if ctx.Err() != nil {
		return store.Unavailable(context.Cause(ctx))
	}
	ctx, cancel := s.d.config.Clock.WithTimeout(context.WithoutCancel(ctx), s.d.config.Timeout)
	defer cancel()
	writes, err := s.lookUp(ctx, writes)
	if err != nil {
		return err
	}
	return s.d.patiently(ctx, s.wait, func(busy bool) error {
		err := s.commit(ctx, writes, own, func(tx *transaction, w store.Write) { tx.add(w, busy) })
		if !errors.Is(err, errFull) {
			return err
		}
		var sums []store.Key
		for _, w := range writes {
			if w.Add {
				sums = append(sums, w.Key)
			}
		}
		if _, err := s.Read(ctx, sums); err != nil {
			return err
		}
		return s.commit(ctx, writes, own, (*transaction).spread)
	})
}

// lookUp finds the index entries of what is dropped unseen.
func (s *session) lookUp(ctx context.Context, writes []store.Write) ([]store.Write, error) {
	var unseen []store.Key
	for _, w := range writes {
		if w.Row == nil && w.Old == nil && len(w.Key.Table.Indexes) > 0 {
			unseen = append(unseen, w.Key)
		}
	}
	if len(unseen) == 0 {
		return writes, nil
	}
	rows, err := s.Read(ctx, unseen)
	writes = slices.Clone(writes)
	for i := range writes {
		if n := slices.Index(unseen, writes[i].Key); n >= 0 && err == nil {
			writes[i].Old = rows[n]
		}
	}
	return writes, err
}

func (s *session) commit(ctx context.Context, writes []store.Write, own []types.TransactWriteItem, add func(*transaction, store.Write)) error {
	tx := &transaction{d: s.d, seen: maps.Clone(s.seen), tables: s.tables}
	for _, w := range writes {
		if w.Add {
			add(tx, w)
		} else {
			tx.write(w)
		}
	}
	tx.check()
	tx.actions = append(tx.actions, own...)
	if err := tx.fits(); err != nil || len(tx.actions) == 0 {
		return err
	}
	return s.d.commit(ctx, tx.actions, tx.sums)
}

// Abort implements store.Session.
func (*session) Abort(context.Context) {}
