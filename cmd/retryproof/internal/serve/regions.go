package serve

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/regions"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/payments"
)

// regionFlags configure multiple Regions.
type regionFlags struct {
	Region  string `help:"This server's Region, as added with the regions command. All Regions must use the same --store." placeholder:"NAME"`
	Routing string `help:"How to handle a payment or refund outside its merchant's home Region: forward, redirect (307), reject (409 with the home URL), or local (merchants have no home)." enum:"forward,redirect,reject,local" name:"cross-region" default:"forward"`
}

// routings maps the --cross-region values that give merchants a home.
var routings = map[string]region.Routing{
	"forward":  region.Forward,
	"redirect": region.Redirect,
	"reject":   region.Reject,
}

func (c *Command) strongClaims() bool { return strings.HasPrefix(c.Keys, "etcd") }

func (c *Command) regionConfig(log *slog.Logger) regions.Config {
	_, homes := routings[c.Routing]
	onOff := map[bool]string{true: "on", false: "off"}

	return regions.Config{
		Name:   c.Region,
		Logger: log,
		Settings: regions.Settings{
			"merchant homes":     onOff[homes],
			"strong claims":      onOff[c.strongClaims()],
			"live processor key": onOff[strings.Contains(os.Getenv("STRIPE_API_KEY"), "_live_")],
		},
	}
}

// admitRegion rejects a Region that disagrees with the others, before anything is written.
func (c *Command) admitRegion(ctx context.Context, log *slog.Logger) error {
	switch {
	case c.Region != "":
		return regions.Admit(ctx, c.Store, c.regionConfig(log))
	case c.Routing != "forward":
		return cli.Misusef("--cross-region requires --region")
	}
	return nil
}

// requireRegion rejects a process without --region on a database that Regions use.
func (s *service) requireRegion(ctx context.Context) error {
	if s.flags.Region != "" {
		return nil
	}
	return regions.RequireNone(ctx, s.store.DB)
}

// openRegion sets up --region. It needs the store and the processor.
func (s *service) openRegion(ctx context.Context) (err error) {
	c := s.flags
	if c.Region == "" {
		return nil
	}

	if err := s.checkAccount(ctx); err != nil {
		return cli.Misusef("--region %s cannot start: %w", c.Region, err)
	}
	if s.region, err = regions.NewNode(ctx, s.store.DB, c.regionConfig(s.log), s.checkAccount); err != nil {
		return err
	}

	if routing, homes := routings[c.Routing]; homes {
		s.deps.Regions = &region.Config{
			Here:      c.Region,
			Address:   s.region.Address,
			Routing:   routing,
			Transport: regions.NewTransport(),
		}
	}

	s.tasks = append(s.tasks, s.region.Tasks()...)
	gauge(s.metrics, "retryproof_region_disagreements",
		func(context.Context) (int64, error) { return s.region.Disagreements(), nil },
		func(n int64) float64 { return float64(n) })
	return nil
}

// checkAccount returns an error if the processor does not know a charge that this installation made
// in the last 24 hours. Idempotency keys are scoped to an account, so a retry in a Region with
// another account would be charged again. An outage is not evidence and returns nil.
func (s *service) checkAccount(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()

	since := clock.System().Now().Add(-24 * time.Hour)
	recent, _ := payments.NewReader(s.store.DB).Payments(ctx, payments.Query{From: since, Limit: 20})

	// An operator may have typed in the ID of one charge, so any charge that is found is enough.
	var missing string
	for _, p := range recent {
		if p.State != retryproof.StateSucceeded || p.ChargeID == "" {
			continue
		}
		if _, err := s.deps.PSP.Retrieve(ctx, p.ChargeID); retryproof.CodeOf(err) != retryproof.CodeNotFound {
			return nil
		}
		missing = p.ChargeID
	}
	if missing == "" {
		return nil
	}

	return fmt.Errorf("the processor does not know this installation's charge %s: "+
		"set --psp and STRIPE_API_KEY to the same processor account in all Regions", missing)
}

// inRegion names this Region in every response and serves its description to the others.
func (s *service) inRegion(next http.Handler) http.Handler {
	if s.region == nil {
		return next
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(region.HeaderRegion, s.flags.Region)
		if r.Method == http.MethodGet && r.URL.Path == regions.Path {
			s.region.ServeHTTP(w, r)
			return
		}
		next.ServeHTTP(w, r)
	})
}

// joinRegions completes the start of a Region. The listener must be serving.
func (s *service) joinRegions(ctx context.Context) error {
	if s.region == nil {
		return nil
	}
	return s.region.Join(ctx)
}
