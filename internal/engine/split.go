package engine

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// Split returns a Store that keeps each [Claim] in a separate key store, as a cache. The [Record] in
// the main database is authoritative, and requests use it alone while the key store is down.
//
// A crash between writing the claim and the record leaves a lease that expires. A crash between
// finishing the record and completing the claim is harmless, because retries then read the record.
func Split(keys Keys, records RecordStore) Store { return split{keys, records} }

type split struct {
	keys    Keys
	records RecordStore
}

// Begin writes the [Claim] to the key store and then the [Record] to the main database. It continues
// without a claim if the key store is unavailable.
func (s split) Begin(ctx context.Context, b BeginParams) (Snapshot, error) {
	if b.Void {
		return s.void(ctx, b)
	}
	claim, keyErr := s.keys.ClaimKey(ctx, b)
	if retrytype.CodeOf(keyErr) == retrytype.CodeConflict {
		return Snapshot{}, keyErr // the key store is up, so a retry will succeed
	}

	claim = orNone(claim, keyErr)
	if claim != nil && claim.State == ClaimVoid {
		return s.confirmVoid(ctx, b, claim)
	}
	return s.record(ctx, b, claim)
}

// confirmVoid returns the records of a key whose claim in the key store is VOID. If the main
// database has no record, it stores a VOID one. If the record is in another state, it omits the
// claim, because the record is authoritative.
func (s split) confirmVoid(ctx context.Context, b BeginParams, claim *Claim) (Snapshot, error) {
	record, err := s.records.ReadRecord(ctx, b.RecordID)
	if err == nil && record.unlessReleased() == nil {
		record, err = s.recordVoid(ctx, b, claim)
	}
	if err != nil {
		return Snapshot{}, err
	}

	if record.State != Void { // a request has used the key while the key store was down
		return Snapshot{Record: record}, nil
	}
	return Snapshot{Key: claim, Record: record}, nil
}

// recordVoid stores the [Record] for a VOID claim, unless the key has one, and returns the stored record.
// A claim expires, so a key is reported as void only once its record is. The status check that wrote
// the claim may have failed before that, or a failover may have lost its record.
func (s split) recordVoid(ctx context.Context, b BeginParams, claim *Claim) (*Record, error) {
	return s.records.InsertRecord(ctx, BeginParams{
		Scope:    b.Scope,
		RecordID: b.RecordID,
		Owner:    claim.Owner,
		Now:      b.Now,
		Until:    claim.Until,
		Void:     true,
	})
}

// orNone returns claim, or nil if err is set, so that a failure of the store that caches claims is
// treated as a cache miss.
func orNone(claim *Claim, err error) *Claim {
	if err != nil {
		return nil
	}
	return claim
}

// record inserts the operation's [Record] unless another request holds its [Claim]. If the insert
// fails, it deletes this request's claim so that a retry is not blocked.
func (s split) record(ctx context.Context, b BeginParams, claim *Claim) (Snapshot, error) {
	if claim != nil && !heldBy(claim, b.Owner) {
		return s.withRecord(ctx, claim, b.get())
	}
	record, err := s.records.InsertRecord(ctx, b)
	if err == nil {
		return Snapshot{Key: claim, Record: record}, nil
	}
	// If the record may yet commit, the claim must keep a status check from voiding the key.
	if claim != nil && retrytype.OutcomeOf(err) == retrytype.NotDone {
		_ = s.keys.ReleaseKey(ctx, b.release(b.Owner))
	}
	return Snapshot{}, err
}

// void blocks an unused idempotency key. It writes the VOID [Record] before the [Claim], because a
// delayed request with that key would insert the same record row, and the first insert wins.
func (s split) void(ctx context.Context, b BeginParams) (Snapshot, error) {
	// A completed claim tells of a call, even if the database has lost its record.
	claim := orNone(s.keys.FindClaim(ctx, b.get()))
	if claim != nil && claim.State == Complete {
		record, err := s.records.ReadRecord(ctx, b.RecordID)
		if record == nil || claim.withheld && record.State == Released {
			return Snapshot{Key: claim}, err
		}
	}

	record, err := s.records.InsertRecord(ctx, b)
	if err != nil {
		return Snapshot{}, err
	}
	if record == nil || record.State != Void {
		return Snapshot{Key: claim, Record: record}, nil
	}
	return Snapshot{Key: orNone(s.keys.ClaimKey(ctx, b)), Record: record}, nil
}

// withRecord returns a snapshot of claim and the operation's [Record]. It skips reading the record if
// the claim holds a response, as only a strong one can. A cached response stands in if the read fails.
func (s split) withRecord(ctx context.Context, claim *Claim, l GetParams) (Snapshot, error) {
	if claim != nil && claim.State == Complete && claim.Response != nil {
		return Snapshot{Key: claim}, nil
	}
	record, err := s.records.ReadRecord(ctx, l.RecordID)
	if err != nil && claim != nil && claim.fallback != nil {
		claim.Response = claim.fallback
		return Snapshot{Key: claim}, nil
	}
	return Snapshot{Key: claim, Record: record}, err
}

// TakeOver transfers the [Record] to the new owner before the [Claim], because the record determines
// who may run the operation and the claim is only a cache. If a.Insert is set, there is no record
// yet, so the claim is usually transferred first.
func (s split) TakeOver(ctx context.Context, a TakeOverParams) (Snapshot, error) {
	read := a.get()

	// An earlier request (a.ClaimFrom) has left a claim but no record, as after a crash between its two
	// writes. Of the retries that find this, the one that wins the claim inserts the record. But
	// a claim that is the only trace of a call must stay as it is until the record exists.
	claimFirst := a.Insert && a.ClaimFrom != "" && !a.Called
	if claimFirst {
		claim, err := s.keys.TakeOverKey(ctx, a)
		if err != nil {
			return Snapshot{}, err
		}
		if claim == nil || claim.Owner != a.Owner {
			return s.withRecord(ctx, claim, read)
		}
	}

	record, err := s.records.TakeOverRecord(ctx, a)
	if err != nil {
		// If the record was certainly not inserted, the claim would only block the next retry.
		if claimFirst && retrytype.OutcomeOf(err) == retrytype.NotDone {
			_ = s.keys.ReleaseKey(ctx, a.release(a.Owner))
		}
		return Snapshot{}, err
	}

	// The claim belongs to a different request that reused the key.
	if a.RecordOnly {
		return Snapshot{Record: record}, nil
	}

	claim, err := s.keys.FindClaim(ctx, read)
	if err != nil {
		return Snapshot{Record: record}, nil //nolint:nilerr // the claim is only a cache
	}

	wonRecord := record != nil && record.Owner == a.Owner
	if wonRecord && !claimFirst {
		claim = orNone(s.keys.TakeOverKey(ctx, a))
	}
	return Snapshot{Key: claim, Record: record}, nil
}

// Transition changes the [Record], and then caches the result in the [Claim] if this call, or an
// unacknowledged earlier try of it, has made that change.
func (s split) Transition(ctx context.Context, set TransitionParams) (TransitionResult, error) {
	done := set.Complete
	set.Complete = nil
	out, err := s.records.Transition(ctx, set)
	if err != nil || done == nil {
		return out, err
	}
	if out.Moved || set.alreadyApplied(out.Record) {
		// On failure, retries are served from the record.
		_, _ = s.keys.Complete(ctx, done.from(out.Record))
	}
	return out, nil
}

func (s split) Complete(ctx context.Context, c Completion) (bool, error) {
	return s.keys.Complete(ctx, c)
}

// Release frees the [Record] before it releases the [Claim], because the record blocks other
// requests for as long as it exists.
func (s split) Release(ctx context.Context, r ReleaseParams) (bool, error) {
	freed, err := s.records.ReleaseRecord(ctx, r)
	if err != nil {
		return false, err
	}
	if !freed {
		r.Until = time.Time{} // the key is still in use, so delete the claim and leave no tombstone
	}
	_ = s.keys.ReleaseKey(ctx, r) // on failure, the lease expires
	return freed, nil
}

func (s split) Get(ctx context.Context, l GetParams) (Snapshot, error) {
	return s.withRecord(ctx, orNone(s.keys.FindClaim(ctx, l)), l)
}

func (s split) FindClaim(ctx context.Context, l GetParams) (*Claim, error) {
	return s.keys.FindClaim(ctx, l)
}
