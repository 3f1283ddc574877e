package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// connectHook is the type of [Config.BeforeConnect], and of the same field of a pgx pool.
type connectHook = func(context.Context, *pgx.ConnConfig) error

// boundHook prepares the application's hook for a pool that the store owns. It returns nil if hook is nil.
//
// A pgx pool keeps connecting after its caller has given up, without a deadline. Hooks that wait for a
// hung token service would therefore occupy the whole pool, even after that service has recovered.
func boundHook(hook connectHook, timeout time.Duration) connectHook {
	if hook == nil {
		return nil
	}

	return func(ctx context.Context, config *pgx.ConnConfig) error {
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()

		requirePrimary := config.ValidateConnect
		if err := hook(ctx, config); err != nil {
			cause := sqltable.Redact(clip.Error(err), err) // a URL in it may have a token
			return retrytype.Reject(retrytype.CodeUnavailable, "postgres: BeforeConnect failed", cause)
		}

		// A hook that overwrites these fields must not turn off the checks for lost commits.
		config.ValidateConnect = requirePrimary
		config.OnNotice = chainOnNotice(config.OnNotice)
		return nil
	}
}

// watchAccess triggers a ping of all idle connections if err may mean that their user was dropped.
// Vault does that at the end of a lease, and the connections stay open without any privileges.
func (d *database) watchAccess(err error) {
	if apptx.IsAccessError(err) {
		d.monitor.sweep.Request()
	}
}

// lostAccess reports whether a connection that has failed with err has lost its privileges. A mistake
// in the application's SQL gives the same errors, so it uses exec to ping the connection.
func lostAccess[T any](ctx context.Context, d *database, err error, exec func(context.Context, string, ...any) (T, error)) bool {
	if !apptx.IsAccessError(err) {
		return false
	}

	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), d.pingTimeout())
	defer cancel()
	if _, err := exec(ctx, d.pingStatement()); err == nil {
		return false
	}

	// The denial may have been mistaken for a switch of roles, which would add statements to every
	// later transaction. A real switch is detected again.
	d.hiddenRoles.Store(false)
	return true
}

// withAccessError adds accessErr, if any, to the error of a failed transaction. A handler that only
// responds with 500 would otherwise hide that its connection is unusable.
func withAccessError(err, accessErr error) error {
	if err == nil || accessErr == nil {
		return err
	}
	return errors.Join(accessErr, err)
}
