// Package httpapi serves the payment service's HTTP API, which openapi.yaml describes, and its pages
// of the operator console. It authenticates, authorizes and parses requests, and routes them to
// their merchant's home Region. The rules that protect money are in package payments.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package httpapi

import (
	"cmp"
	"errors"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/seal"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/payments/totals"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Config configures a [Server].
type Config struct {
	// Authenticate maps a bearer token to a buyer, or returns false. Names that start with
	// "merchant " or "operator " are reserved and rejected. This or Merchant is required.
	Authenticate func(token string) (caller string, ok bool)
	// Merchant maps a bearer token to a merchant, which can create, view and refund its payments and
	// view its balance. Defaults to rejecting every token.
	Merchant func(token string) (merchant string, ok bool)
	// Operator maps a bearer token to an operator, who can view and refund every payment. Defaults to
	// rejecting every token. [Server.Console] has its own authorization.
	Operator func(token string) (name string, ok bool)

	// MaxBody is the maximum size of a request body in bytes. Defaults to 64 KiB.
	MaxBody int64
	// Merchants lists the merchants that can be paid. Defaults to any merchant.
	Merchants []string
	// DefaultMerchant is paid if a buyer's request has no merchant_id. By default it is rejected.
	DefaultMerchant string
	// BuyerRefunds is how long after a payment its buyer can refund it, fully or in part.
	// Defaults to 0: only the merchant and operators can.
	BuyerRefunds time.Duration
	// HopsQueryPSP makes GET /payments/{id}/hops count a payment's charges at the processor rather
	// than in the database. Each request then costs one search at the processor.
	HopsQueryPSP bool
	// AmendHops adds what only the program around the service can observe to the response of
	// GET /payments/{id}/hops. The phone's row comes first. Optional.
	AmendHops func(id retrytype.ID, table []Hop) []Hop

	// Arrived returns a request's arrival time as recorded by a trusted proxy; see
	// deadline.Arrivals. Defaults to the time at which the handler starts.
	Arrived func(*http.Request) time.Time
	// Regions gives each merchant a home Region, the only one that accepts its payments and refunds.
	// The home is the Region of its first payment, until [region.Directory.Move] changes it. Every
	// Region must use the same DB. In the region.Config, set Here, either Regions or Address, and
	// optionally Routing and Transport; the service sets the other fields. If nil, this process serves
	// every merchant.
	Regions *region.Config
}

// Server is the HTTP front end of a [payments.System].
type Server struct {
	config Config
	system *payments.System
	totals *totals.Job
	repair *repair.Service

	// deps, deadline, client and reader are those of system.
	deps     payments.Deps
	deadline time.Duration
	client   *retryproof.Client[*store.Tx]
	reader   payments.Reader

	router  *region.Router      // nil without Config.Regions
	handler func() http.Handler // returns the API, which is built on first use
	keyring seal.Keyring

	uncheckedSince atomic.Pointer[time.Time] // since when GET /readyz has found the database unchecked
	lastProbe      atomic.Pointer[probeResult]
	largeWebhooks  atomic.Int32 // how many large webhook bodies (over smallWebhookBytes) are being read now

	unauthorizedLog logLimit
	webhookLog      logLimit
}

// New returns a Server. It performs no I/O.
func New(system *payments.System, job *totals.Job, repairs *repair.Service, config Config) (*Server, error) {
	deps := system.Deps()
	switch {
	case config.Authenticate == nil && config.Merchant == nil:
		return nil, errors.New("httpapi: Config.Merchant or Config.Authenticate is required")
	case config.MaxBody < 0:
		return nil, errors.New("httpapi: Config.MaxBody must not be negative")
	case config.Regions != nil && (deps.Region == "" || config.Regions.Here != deps.Region):
		return nil, errors.New("httpapi: Config.Regions.Here is required and must equal the system's Deps.Region")
	}
	config.MaxBody = min(cmp.Or(config.MaxBody, 64<<10), 1<<40) // so that adding to it cannot overflow

	s := &Server{
		config:   config,
		system:   system,
		totals:   job,
		repair:   repairs,
		deps:     deps,
		deadline: system.Config().Deadline,
		client:   system.Client(),
		reader:   system.Reader(),
		keyring:  seal.Keyring{DB: deps.DB},
	}
	s.handler = sync.OnceValue(s.routes)
	return s, s.initRouter()
}

// Handler returns the HTTP API.
func (s *Server) Handler() http.Handler { return s.handler() }
