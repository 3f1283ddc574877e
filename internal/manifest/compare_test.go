package manifest

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// release returns a release with operations. Every name but "typo" has records.
func release(service, program string, operations ...string) Release {
	r := Release{Service: service, Program: program}
	for _, operation := range operations {
		r.Queues = append(r.Queues, Queue{Kind: Operation, Name: operation})
	}
	return r
}

func (r Release) declaring(names ...string) Release {
	r.Unrelated = names
	return r
}

func (r Release) shardedBy(rule string) Release {
	r.ShardRule = rule
	return r
}

func TestCheck_RejectsOnlyUnsafeReleases(t *testing.T) {
	t.Parallel()
	web := func(operations ...string) Release { return release("shop", "web", operations...) }
	worker := func(operations ...string) Release { return release("shop", "worker", operations...) }
	billing := release("billing", "web").declaring("service shop")

	for name, tt := range map[string]struct {
		releases []Release
		line     string // what the last one is told to add, if it is rejected
	}{
		"addition and rollback":        {releases: []Release{web("a"), web("a", "b"), web("a"), web("a", "b", "c")}},
		"separate programs":            {releases: []Release{web("a"), worker("b"), web("a", "c"), worker("b", "d")}},
		"move to another program":      {releases: []Release{web("a", "b"), worker("b"), web("a")}},
		"declared replacement":         {releases: []Release{web("a"), web("b").declaring("operation a"), web("b")}},
		"declaring role starts first":  {releases: []Release{web("b").declaring("operation a"), web("a")}},
		"evidently another service":    {releases: []Release{web("a"), release("mail", "mailer", "b")}},
		"declared service":             {releases: []Release{web(), billing, web()}},
		"declaring service goes first": {releases: []Release{billing, web()}},
		"unused operation":             {releases: []Release{web("typo"), web("a")}},
		"unused service":               {releases: []Release{release("typo", "web", "a"), web("a")}},
		"another program's service":    {releases: []Release{web(), release("store", "store")}},
		"same shard rule":              {releases: []Release{web().shardedBy("x"), web().shardedBy("x")}},

		"rename":                 {[]Release{web("a"), web("b")}, `RenamedFrom: "a"`},
		"rename beside a worker": {[]Release{web("a", "m"), worker("m"), web("b", "m")}, `RenamedFrom: "a"`},
		"rename and removal":     {[]Release{web("a", "b"), web("c")}, `["a" "b"]`},
		"incomplete declaration": {[]Release{web("a", "b"), web("c").declaring("operation a")}, `{"operation a", "operation b"}`},
		"renamed service":        {[]Release{web("a"), release("store", "web", "b")}, `Service: "shop"`},
		"renamed second service": {[]Release{web(), billing, release("bills", "web").declaring("service shop")}, `Service: "billing"`},
		"changed shard rule":     {[]Release{web().shardedBy("x"), web().shardedBy("y")}, "ShardKey: retryproof.x"},
		"removed shard rule":     {[]Release{web().shardedBy("x"), web()}, "ShardKey: retryproof.x"},
		"added shard rule":       {[]Release{web(), web().shardedBy("x")}, "Remove Config.Topology.ShardKey"},
	} {
		db := memory.New()
		for i, r := range tt.releases {
			keeper := &Keeper{
				DB:         db,
				Service:    r.Service,
				Clock:      clocktest.New(time.Now()),
				Logger:     slog.New(slog.DiscardHandler),
				Describe:   func() Release { return r },
				BeforeDrop: func(context.Context, string) error { return nil },
				HasRecords: func(_ context.Context, _ store.DB, service string, operation Queue) (bool, error) {
					return service != "typo" && operation.Name != "typo", nil
				},
			}
			err := keeper.Check(t.Context())

			if tt.line == "" || i < len(tt.releases)-1 {
				if err != nil {
					t.Errorf("%s: release %d: %v", name, i, err)
				}
			} else if !errors.Is(err, ErrUnsafe) || !strings.Contains(err.Error(), tt.line) {
				t.Errorf("%s: got %v, want a rejection with %s", name, err, tt.line)
			}
		}
	}
}
