package rpc

import (
	"bytes"
	"encoding/json"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// Request is the method name and request metadata of an RPC.
type Request struct {
	Method string                     // the full method name, such as "/shop.v1.Orders/Place"
	Header func(name string) []string // returns the values of a metadata key, ignoring case
}

// Scope returns the request's idempotency key, together with caller, as a retrytype.Scope without an
// endpoint. It fails if caller is empty or the key is missing or malformed.
func (r Request) Scope(caller string) (retrytype.Scope, error) {
	if caller == "" {
		return retrytype.Scope{}, errUnauthenticated
	}

	key, err := retrytype.KeyFromHeader(r.Header(idempotency.HeaderKey))
	return retrytype.Scope{Caller: caller, Key: key}, err
}

var errUnauthenticated = retrytype.Reject(retrytype.CodeUnauthorized, "the caller could not be authenticated", nil)

const maxWaitSeconds = 30

var preferWait = regexp.MustCompile(`(?i)(?:^|,)\s*wait\s*=\s*"?(\d+)`)

// Wait returns the option that makes a duplicate RPC wait for the original to finish, for as long
// as the request's "prefer: wait=N" metadata (RFC 7240) asks and at most 30 seconds.
func (r Request) Wait() retryproof.Option {
	var seconds int
	if match := preferWait.FindStringSubmatch(strings.Join(r.Header("Prefer"), ",")); match != nil {
		seconds, _ = strconv.Atoi(match[1]) // an overflow yields the largest int
	}
	return retryproof.WithWait(time.Duration(min(seconds, maxWaitSeconds)) * time.Second)
}

// ResultHeader returns the response metadata that states whether a result is a replay and when it
// expires. It is empty if err is any error other than a stored failure (CodeFailed).
func ResultHeader(info retryproof.Info, err error) http.Header {
	header := http.Header{}
	if err != nil && retrytype.CodeOf(err) != retrytype.CodeFailed {
		return header
	}

	if info.Replayed {
		header.Set(idempotency.HeaderReplayed, "true")
	}
	if !info.ExpiresAt.IsZero() {
		header.Set(idempotency.HeaderExpires, info.ExpiresAt.UTC().Format(http.TimeFormat))
	}
	return header
}

// canonical returns m as JSON with sorted members, for fingerprinting. Neither the wire format nor
// the output of protojson is stable between builds, and a retry may reach a newer build.
func canonical(m proto.Message) ([]byte, error) {
	text, err := protojson.Marshal(m)
	if err != nil {
		return nil, err
	}

	var value any
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&value); err != nil {
		return nil, err
	}
	return json.Marshal(value)
}

// AddAll appends the values of src to dst under canonical header names, such as "Content-Type".
func AddAll(dst http.Header, src map[string][]string) {
	for name, values := range src {
		for _, value := range values {
			dst.Add(name, value)
		}
	}
}
