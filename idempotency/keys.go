package idempotency

import (
	"cmp"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/failing"
	"github.com/retryproof/retryproof/retrytype"
)

// Config configures [Keys]. Only Caller is required. Retention, timeouts and logging come from
// [retryproof.Config].
type Config struct {
	// Caller returns a stable ID of the authenticated user or tenant. Derive it from verified
	// credentials. Do not return the token itself: the ID is stored, and a retry with a refreshed
	// token would run again. If a header or the host name selects the tenant, include that tenant.
	//
	// It runs first for every request, including replays, and again while a duplicate waits, so it is
	// also the place to check that the caller may still access the resource. If it reads r.Body, it
	// must restore it. An empty ID results in 401, and an error in 401 or the status for its
	// [retrytype.Code].
	//
	// Do not spend a single-use token here, because a retry would be rejected; see the package comment.
	Caller func(r *http.Request) (string, error)

	// Challenge is the WWW-Authenticate header of a 401 response, such as "Bearer". Optional.
	Challenge string

	// Arrived returns the time at which a trusted proxy received the request, and the request's
	// timeout counts from then. If Arrived is nil, or returns a zero or future time, the timeout
	// starts once the body has been read.
	Arrived func(r *http.Request) time.Time

	// MaxBody is the largest request body in bytes. Defaults to 1 MiB. [Serve] decodes up to 65,536
	// JSON objects, or that many per MiB of a higher limit.
	MaxBody int64

	// MaxResponse is the largest response body, in bytes, that is stored for a handler or decompressed
	// for a replay. A larger body is sent only to the first client. Defaults to 1 MiB; at most 8 MiB.
	MaxResponse int

	// MaxWait limits how long a duplicate request with the header "Prefer: wait=N" (RFC 7240) waits
	// for the original request to finish. It is rounded down to whole seconds. Defaults to 30 seconds.
	MaxWait time.Duration

	// PrivateHeaders lists additional response headers that are never stored or replayed.
	// "X-Shop-*" matches a prefix and "*Pin*" a substring. Case is ignored.
	//
	// Always excluded are cookies and other names that suggest credentials (such as *Token*, *Secret*
	// and *Session*), CORS and hop-by-hop headers, trailers, and per-response headers such as Date,
	// Retry-After, rate limits and trace context.
	PrivateHeaders []string

	// PerRequestHeaders sets headers on the responses that do not come directly from a wrapped
	// handler: replays, errors, status checks and all responses of [Serve]. It must not write a
	// status or body. If CORS middleware runs inside the idempotent route, set this field to that
	// middleware wrapped around an empty handler. Middleware outside the route does not need it.
	PerRequestHeaders http.Handler

	// WriteError sends the routes' own errors, such as a missing or reused key, in your API's format.
	// By default, and if it writes nothing, they are sent with [Problem.Write]. It does not receive the
	// responses that a handler writes, and cannot change what is stored.
	//
	// Keep p.Status and the headers that are already set, such as Retry-After: clients decide by them
	// whether to retry with the same key. If it writes only a body, the status is p.Status.
	WriteError func(w http.ResponseWriter, r *http.Request, p Problem)
}

const (
	defaultMaxBytes = 1 << 20
	defaultMaxWait  = 30 * time.Second

	// maxResponseBytes is the largest allowed Config.MaxResponse. It leaves room for headers and
	// encoding within the 16 MiB limit of a stored result.
	maxResponseBytes = 8 << 20
)

// Keys creates HTTP handlers that run once per idempotency key. Tx is the database transaction type
// of the [retryproof.Client] that stores the keys. A Keys is safe for concurrent use.
type Keys[Tx any] struct{ routes routeMaker }

// routeMaker holds the methods of routes. A Keys refers to routes through this interface, so that
// packages that use Keys do not compile the generic types in the fields of routes again.
type routeMaker interface {
	tx(txHandler, []TxOption) http.Handler
	txMiddleware([]TxOption) func(http.Handler) http.Handler
	middleware(name string, external External, opts []Option) (*Middleware, error)
	operation(op any, in reflect.Type, opts []Option) (*server, *options)
}

// routes is a Keys without its type parameter.
type routes struct {
	client *retryproof.Client[any]
	server *server
}

// server holds the settings shared by all the routes that one [Keys] creates.
type server struct {
	config         Config
	runtime        retryproof.Config
	privateHeaders headerSet

	unknownOutcomes failing.Log
}

// New returns a Keys that stores its records through client. Call [retryproof.Client.Run] to delete
// expired keys and recover unknown outcomes.
//
// Like http.ServeMux, New and the route constructors panic on an invalid configuration or option,
// with a message that names it.
func New[Tx any](client *retryproof.Client[Tx], config Config) *Keys[Tx] {
	return &Keys[Tx]{newRoutes((*retryproof.Client[any])(client), config)}
}

func newRoutes(client *retryproof.Client[any], config Config) *routes {
	require(client != nil, "New requires a non-nil retryproof.Client")
	require(config.Caller != nil, "Config.Caller is required; without it one user could read another's responses")
	require(config.MaxBody >= 0, "Config.MaxBody must not be negative")
	require(config.MaxResponse >= 0, "Config.MaxResponse must not be negative")
	require(config.MaxResponse <= maxResponseBytes, "Config.MaxResponse must be at most 8 MiB")
	require(config.MaxWait >= 0, "Config.MaxWait must not be negative")
	require(!slices.Contains(config.PrivateHeaders, ""), "Config.PrivateHeaders contains an empty name")

	config.MaxBody = min(cmp.Or(config.MaxBody, defaultMaxBytes), core.MaxBytes)
	config.MaxResponse = cmp.Or(config.MaxResponse, defaultMaxBytes)
	config.MaxWait = min(cmp.Or(config.MaxWait, defaultMaxWait), core.MaxWait)

	s := &server{
		config:         config,
		runtime:        extend.Config(client),
		privateHeaders: newHeaderSet(config.PrivateHeaders...),
	}
	return &routes{client: client, server: s}
}

// randomKey returns a unique idempotency key for a request that has none.
func (s *server) randomKey() retrytype.Key {
	return retrytype.Key(fmt.Sprintf("%016x%016x", s.runtime.Rand.Uint64(), s.runtime.Rand.Uint64()))
}
