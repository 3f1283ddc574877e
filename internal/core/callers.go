package core

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// CallerHeader is the message header with the [Callers] of an event.
const CallerHeader = "callerhash"

// Callers identifies who has caused a piece of work, by [HashCaller]. A buyer's order may cause a
// webhook, whose own caller is a merchant's endpoint. Searches and erasure must find it for both.
//
// Unlike Origin.Tenant, it has no effect on scheduling, and it is no part of any ID.
type Callers struct {
	Latest int64 // the work's own caller or, without one, the nearest before it; zero if there is none
	First  int64 // the caller with which the chain began; zero if that is Latest
}

// HashCaller returns the first 60 bits of the SHA-256 of caller. The result is stored, and
// https://github.com/retryproof/retryproof/blob/main/docs/library/admin.md#read-the-records-with-sql computes it in SQL.
func HashCaller(caller string) int64 {
	sum := sha256.Sum256([]byte(caller))
	return int64(binary.BigEndian.Uint64(sum[:]) >> 4)
}

// HashTenant returns a short stand-in for a tenant, whose name may be long or personal.
// A stand-in is returned as it is, so that a tenant stays the same along a chain of jobs.
func HashTenant(tenant string) string {
	const length = 10
	isHash := len(tenant) == length && strings.HasPrefix(tenant, "t_")
	if tenant == "" || isHash {
		return tenant
	}
	return string(retrytype.Derive("t", tenant)[:length])
}

// Then returns the Callers for a new piece of work that was caused by work with the callers c. caller
// is the new work's own caller. It becomes Latest, and the start of the chain is kept as First. If
// caller is empty, the new work inherits c unchanged.
func (c Callers) Then(caller string) Callers {
	if caller == "" {
		return c
	}
	next := Callers{Latest: HashCaller(caller), First: cmp.Or(c.First, c.Latest)}
	if next.First == next.Latest {
		next.First = 0
	}
	return next
}

// Has reports whether caller is one of c.
func (c Callers) Has(caller string) bool {
	hash := HashCaller(caller)
	return c.Latest == hash || c.First == hash
}

// AddTo sets [CallerHeader], unless c is empty.
func (c Callers) AddTo(headers map[string]string) {
	if c.Latest == 0 {
		return
	}
	headers[CallerHeader] = strconv.FormatInt(c.Latest, 16)
	if c.First != 0 {
		headers[CallerHeader] += "," + strconv.FormatInt(c.First, 16)
	}
}

// CallersIn reverses [Callers.AddTo]. A malformed header matches no caller.
func CallersIn(headers map[string]string) (c Callers) {
	latest, first, _ := strings.Cut(headers[CallerHeader], ",")
	c.Latest, _ = strconv.ParseInt(cmp.Or(latest, "0"), 16, 64)
	c.First, _ = strconv.ParseInt(cmp.Or(first, "0"), 16, 64)
	return c
}

type callersKey struct{}

// WithCallers returns the context for code that c has caused to run.
func WithCallers(ctx context.Context, c Callers) context.Context {
	return context.WithValue(ctx, callersKey{}, c)
}

// CallersOf returns the value that [WithCallers] has stored in ctx, if any.
func CallersOf(ctx context.Context) Callers {
	c, _ := ctx.Value(callersKey{}).(Callers)
	return c
}
