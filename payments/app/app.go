// Package app assembles the payment service from its parts. The serve command, the simulator and
// the tests all build it with [New].
//
// The Go API of the payment service has no stability promise, and may change in any release.
package app

import (
	"context"
	"slices"
	"time"

	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/httpapi"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/payments/totals"
	"github.com/retryproof/retryproof/store"
)

// Config configures an [App].
type Config struct {
	payments.Config
	// API configures the HTTP API. Its Merchant or Authenticate is required.
	API httpapi.Config
	// Totals configures the merchants' daily totals.
	Totals totals.Config
}

// App is one process of the payment service. Any number of processes may share a database and a
// queue. Serve its Handler and call [App.Run] in each.
type App struct {
	*payments.System
	*httpapi.Server
	Totals *totals.Job
	Repair *repair.Service

	tasks []extend.Task
}

// Tables returns the schemas of every table that the service uses, including the library's.
func Tables() []*store.Schema {
	return slices.Concat(totals.Tables(), repair.Tables(), payments.Tables())
}

// New returns an App. It performs no I/O. deps.DB must have the schemas returned by [Tables].
func New(deps payments.Deps, config Config) (_ *App, err error) {
	if config.API.Regions != nil {
		deps.Region = config.API.Regions.Here
	}

	a := &App{}
	if a.System, err = payments.New(deps, config.Config); err != nil {
		return nil, err
	}
	if a.Totals, err = totals.New(a.System, config.Totals); err != nil {
		return nil, err
	}
	if a.Repair, err = repair.New(a.System, a.Totals); err != nil {
		return nil, err
	}
	if a.Server, err = httpapi.New(a.System, a.Totals, a.Repair, config.API); err != nil {
		return nil, err
	}

	a.tasks = extend.Tasks(a.Client())
	return a, nil
}

// closeTimeout limits the write that [App.Run] makes at shutdown.
const closeTimeout = 5 * time.Second

// Run performs all background work until ctx is canceled; see [payments.System.Run]. It then saves
// the merchants' daily totals. A failure of that write loses no money and is only logged.
func (a *App) Run(ctx context.Context) error {
	if err := a.System.Run(ctx); err != nil {
		return err
	}

	ctx, cancel := a.Deps().Clock.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
	defer cancel()

	if err := a.Totals.Close(ctx); err != nil {
		a.Deps().Logger.Warn("could not save the daily totals at shutdown; payments are unaffected", "error", err)
	}
	return nil
}
