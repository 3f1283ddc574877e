package engine

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

const defaultPrefix = "op"

// IDs derives the IDs of a service's records. An ID does not depend on the API or operation that
// handles the request, so a retry finds its record even if a deploy has changed those.
type IDs struct {
	Service  string
	Prefixes map[string]string // see retryproof.Config.IDPrefixes
}

// Of returns the ID of the request with the given scope. It ignores scope.Parent.
func (ids IDs) Of(scope retrytype.Scope) retrytype.ID {
	return retrytype.RequestID(ids.prefixOf(scope.Endpoint), core.WithoutRegion(ids.Service), scope)
}

func (ids IDs) prefixOf(endpoint string) string {
	for _, prefix := range slices.Sorted(maps.Keys(ids.Prefixes)) {
		if matches, _ := path.Match(ids.Prefixes[prefix], endpoint); matches {
			return prefix
		}
	}
	return defaultPrefix
}

// Child returns the ID of the work that the named operation does for the request parent. The name
// of retryproof.Once is empty.
func (ids IDs) Child(parent retrytype.ID, name string) retrytype.ID {
	// No request has an empty endpoint, so a client cannot choose a key that has this ID.
	scope := retrytype.Scope{Caller: string(parent), Key: retrytype.Key(name)}
	return retrytype.RequestID(defaultPrefix, core.WithoutRegion(ids.Service), scope)
}

// OfStep returns the ID of the named operation's record in the saga with the given scope.
func (ids IDs) OfStep(saga retrytype.Scope, operation string) retrytype.ID {
	return ids.Child(step.Scope(saga, operation).Parent, operation)
}

// OfProviderKey converts a [Record.ProviderKey] back to the IDs that its record may have. The key does
// not show the prefix of the ID, so there is one candidate for each prefix. At most one of them is
// right. It returns nil if key is not in the format of a provider key.
func (ids IDs) OfProviderKey(installation retrytype.InstallationID, key string) []retrytype.ID {
	var candidates []retrytype.ID
	for _, prefix := range append(slices.Sorted(maps.Keys(ids.Prefixes)), defaultPrefix) {
		if id, ok := installation.ParseProviderKey(prefix, key); ok {
			candidates = append(candidates, id)
		}
	}
	return candidates
}

// Find returns the service's record with the given ID or provider's key, or nil.
func (ids IDs) Find(ctx context.Context, db store.DB, ref retrytype.ID) (*Record, error) {
	for _, id := range append(ids.OfProviderKey(db.ID(), string(ref)), ref) {
		rec, err := ReadRecord(ctx, db, id)
		if err != nil || rec.OfService(ids.Service) {
			return rec, err
		}
	}
	return nil, nil
}

// takenError reports that the record of a key belongs to another operation, or to retryproof.Once.
// Its input and result have other types, so it can be neither compared nor replayed.
type takenError struct{ state retrytype.State }

func (e *takenError) Error() string { return "the first request is " + string(e.state) }

func taken(state retrytype.State) error { return usedByOther(state, &takenError{state}) }

func usedByOther(state retrytype.State, cause error) error {
	return retrytype.Reject(retrytype.CodeKeyReused, "this idempotency key was used with another operation "+
		"or another version of this route; the state of that request is "+string(state), cause)
}

// TakenState returns the state of the record if err reports that it belongs to another operation.
// An error from application code is about another key, and does not count.
func TakenState(err error) (retrytype.State, bool) {
	found, ok := errors.AsType[*takenError](err)
	if !ok || isHookError(err) {
		return "", false
	}
	return found.state, true
}

// Collision returns the error for a request whose key has another operation's record in the given
// state. It is final only if that state is, because an unfinished request may still free the key.
func Collision(state retrytype.State) error {
	switch state {
	case Succeeded, Failed:
		return usedByOther(state, nil)
	case Void:
		return Decision{Action: Voided}.Err()
	case Unknown:
		return Decision{Action: NotFinal}.Err()
	}
	return Decision{Action: Busy, RetryAfter: time.Second}.Err()
}

// isThisOperation reports whether row, which may be nil, has the service and operation name of r, in
// any Region. An ID does not depend on the name, so the row could be another operation's.
func (r *Records) isThisOperation(row *recordRow) bool {
	if row == nil {
		return false
	}
	if row.record.Tombstone() {
		return row.nameTag == tagOf(r.Name)
	}
	return sameService(row.record.Service, r.Service) && row.record.Name == r.Name
}

// takenByOtherOperation reports whether retryproof.Once or an operation with another name holds the
// key, as when a deploy has changed an endpoint's handler between two retries.
func (r *Records) takenByOtherOperation(row *recordRow) bool {
	return row != nil && row.record.State != Released && !r.isThisOperation(row)
}

// tagMarks are the characters with which a tag can begin. No name contains them.
const tagMarks = "!#&*+=^~"

// tagOf returns what a tombstone keeps of its operation's name: three characters of a hash, which fit
// in the padding of a PostgreSQL row. A hash collision cannot cause a second call, because a tombstone
// blocks its key for every operation.
func tagOf(name string) string {
	sum := sha256.Sum256([]byte(name))
	mark := tagMarks[int(sum[0])%len(tagMarks)]
	return string(mark) + base64.RawURLEncoding.EncodeToString(sum[1:3])[:2]
}
