package manifest

import (
	"context"
	"slices"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// A suspect is a name that a release's program had before, and lacks now.
type suspect struct {
	label     string
	service   string
	operation Queue // zero if the name is the service's
}

// suspects lists the names that r's program had in earlier releases and lacks now, and that are safe
// to rename if they have no records. Those are its operations and, on a service's first start, whole
// services. A subscription or schedule is never safe to rename, nor is a service that has one: during
// the deploy, both releases would handle the next message or scheduled time.
func suspects(r Release, own *Manifest, others []*Manifest) (found []suspect) {
	for _, entry := range own.Entries {
		if entry.Kind == Operation && !r.defines(entry.Queue) && slices.Contains(entry.Programs, r.Program) {
			found = append(found, suspect{label: entry.label(), service: r.Service, operation: entry.Queue})
		}
	}
	if own.established() {
		return found
	}

	alwaysProtected := func(entry *Entry) bool { return entry.Kind == Subscription || entry.Kind == Schedule }
	for _, other := range others {
		if slices.Contains(other.Programs, r.Program) && !slices.ContainsFunc(other.Entries, alwaysProtected) {
			found = append(found, suspect{label: Service + " " + other.Service, service: other.Service})
		}
	}
	return found
}

// findUnused returns the names that r has dropped and that have no stored records, so that renaming
// them is harmless. It searches db only if r would otherwise be rejected.
func (k *Keeper) findUnused(
	ctx context.Context, db store.DB, r Release, own *Manifest, others []*Manifest,
) (unused []string, _ error) {
	if compare(r, k.snapshot().accepted, own, others) == nil {
		return nil, nil
	}
	if core.Shards(k.DB) != nil { // a transaction would see only its own shard
		ctx, db = core.WithValuesOf(ctx), k.DB
	}
	ctx, cancel := k.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	for _, s := range suspects(r, own, others) {
		// Skip a name that is already known to have records. While a release is rejected, every
		// request runs this function, and must not repeat the search.
		if k.isUsed(s.label) {
			continue
		}

		used, err := k.HasRecords(ctx, db, s.service, s.operation)
		if retrytype.CodeOf(err) == retrytype.CodeInvalid {
			continue // a transaction of store.Portable cannot search
		}
		if err != nil {
			return nil, err
		}

		if !used {
			unused = append(unused, s.label)
		} else if !s.operation.Job {
			k.markUsed(s.label)
		}
	}
	return unused, nil
}

func (k *Keeper) isUsed(label string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Contains(k.used, label)
}

func (k *Keeper) markUsed(label string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.used = append(k.used, label)
}
