package etcd_test

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/effect"
	"github.com/retryproof/retryproof/internal/etcdtest"
	"github.com/retryproof/retryproof/internal/testservice"
	"github.com/retryproof/retryproof/store/etcd"
)

var length = flag.Duration("for", 8*time.Second, "how long members are killed and frozen")

// ask is one operation on a claim, by its owner's token.
type ask struct{ key, do, owner string }

// claimed is what a claim is, and what an operation tells of it; of a completion only whether it was the owner's.
type claimed struct {
	owner string
	done  bool
	// open: nobody knows what the operation did.
	open bool
}

// claims is what a claim must behave like, wherever it is asked for: it is the first owner's, and only that one completes it.
var claims = (&porcupine.NondeterministicModel{
	Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
		byKey := map[string][]porcupine.Operation{}
		for _, o := range history {
			key := o.Input.(ask).key
			byKey[key] = append(byKey[key], o)
		}
		var parts [][]porcupine.Operation
		for _, part := range byKey {
			parts = append(parts, part)
		}
		return parts
	},
	Init: func() []any { return []any{claimed{}} },
	Step: func(state, input, output any) []any {
		was, in, out := state.(claimed), input.(ask), output.(claimed)
		next := was
		switch {
		case in.do == "claim" && was.owner == "":
			next.owner = in.owner
		case in.do == "complete" && was.owner == in.owner:
			next.done = true
		}
		switch {
		case out.open:
			return []any{was, next}
		case in.do == "complete" && out.done == (was.owner == in.owner), in.do != "complete" && out == next:
			return []any{next}
		}
		return nil
	},
}).ToModel()

// race is a cluster whose members are killed and frozen while clients ask for claims.
type race struct {
	*testing.T
	cluster *etcdtest.Cluster
	over    atomic.Bool
	begun   time.Time
	mu      sync.Mutex
	history []porcupine.Operation
	// unknown counts answers that were lost, last is when the latest claim was answered, and longest the longest time without one.
	unknown       int
	last, longest time.Duration
}

func (r *race) do(ctx context.Context, client int, keys effect.Keys, in ask) {
	scope := retryproof.Scope{Endpoint: "payments", Caller: "u1", Key: retryproof.Key(in.key)}
	id := retryproof.DeriveScoped("effect", scope)
	call := time.Since(r.begun)
	out := claimed{}
	var err error
	for try := 0; ; try++ {
		now := clock.System().Now()
		var c *effect.KeyRecord
		switch in.do {
		case "claim":
			c, err = keys.ClaimKey(ctx, effect.BeginParams{Scope: scope, GuardID: id, Fingerprint: retryproof.FingerprintOf(retryproof.Text("a", "b")), Owner: in.owner,
				Now: now, Until: now.Add(time.Hour), Keep: time.Hour})
		case "complete":
			out.done, err = keys.CompleteKey(ctx, effect.Completion{Scope: scope, Owner: in.owner, Response: &effect.Response{Body: []byte(in.owner)}, ExpiresAt: r.begun.Add(time.Hour)})
		case "look":
			c, err = keys.LookKey(ctx, effect.GetParams{Scope: scope, GuardID: id, Now: now})
		}
		if err == nil && c != nil {
			out = claimed{owner: c.Owner, done: c.State == effect.Complete}
		}
		if err == nil || try == 3 {
			break // without an answer it is asked again, with the same owner
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	end := time.Since(r.begun)
	switch {
	case err == nil:
		r.longest, r.last = max(r.longest, end-r.last), end
	case retryproof.OutcomeOf(err) == retryproof.NotDone && in.do == "look":
		return
	default:
		r.unknown++
		out, end = claimed{open: true}, time.Hour
	}
	r.history = append(r.history, porcupine.Operation{ClientId: client, Input: in, Call: int64(call), Output: out, Return: int64(end)})
}

// disturb kills or freezes a member for a while, again and again.
func (r *race) disturb(random *rand.Rand) (kills, freezes int) {
	for end := time.Now().Add(*length); time.Now().Before(end); {
		m, pause := r.cluster.Members[random.IntN(len(r.cluster.Members))], time.Duration(500+random.IntN(2000))*time.Millisecond
		var back func() error
		if random.IntN(2) == 0 {
			m.Kill()
			kills, back = kills+1, m.Start
		} else {
			if err := m.Freeze(); err != nil {
				r.Fatal(err)
			}
			freezes, back = freezes+1, m.Thaw
		}
		_ = clock.System().Sleep(r.Context(), pause)
		if err := back(); err != nil {
			r.Fatal(err)
		}
		_ = clock.System().Sleep(r.Context(), 500*time.Millisecond)
	}
	return kills, freezes
}

// TestClaimHasOneOwnerWhicheverMembersAreKilledAndFrozen lets clients of three Regions race for the same keys.
func TestClaimHasOneOwnerWhicheverMembersAreKilledAndFrozen(t *testing.T) {
	t.Parallel()
	r := &race{T: t, cluster: etcdtest.Run(t, etcdtest.Config{Program: testservice.Etcd(t), Members: 3}), begun: time.Now()}
	var all sync.WaitGroup
	for client := range 12 {
		keys := effect.In(open(t, etcd.Config{URL: r.cluster.URL(client % 3)}))
		all.Go(func() {
			for n := 0; !r.over.Load() && t.Context().Err() == nil; n++ {
				key, owner := fmt.Sprint("pair", client/2, "-", n), fmt.Sprint("client", client)
				for _, do := range []string{"claim", "look", "complete", "look", "claim"} {
					r.do(t.Context(), client, keys, ask{key, do, owner})
				}
			}
		})
	}
	kills, freezes := r.disturb(rand.New(rand.NewPCG(uint64(r.begun.UnixNano()), 1)))
	r.over.Store(true)
	all.Wait()
	if got := porcupine.CheckOperationsTimeout(claims, r.history, time.Minute); got != porcupine.Ok {
		t.Errorf("got %s, want a history in which each claim has one owner", got)
	}
	t.Logf("%d operations, %d without an answer; %d kills, %d freezes; the longest time without a claim was %v", len(r.history), r.unknown, kills, freezes, r.longest.Round(time.Millisecond))
	if kills+freezes == 0 || len(r.history) < 100 {
		t.Error("hardly anything happened")
	}
}
