package postgres

import (
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// checkAppPool returns an error unless the application's pool reaches the primary. The store's private
// connections find the primary by themselves, so otherwise an operation would make its call and then
// fail to commit the result.
//
// row is the result of primary.check on that pool. config is nil if the pool's driver is not pgx.
func (d *database) checkAppPool(row pgx.Row, config *pgx.ConnConfig) error {
	var ignored int
	err := setupError(row.Scan(&ignored))
	if errors.Is(err, errReplica) {
		return sqltable.Reject(retrytype.CodeReadOnly,
			"postgres: the application's pool is connected to a standby",
			"add target_session_attrs=read-write to the pool's URL, and make sure that the URL includes the primary",
		)
	}
	if err != nil {
		return err
	}

	// pgx implements target_session_attrs as a ValidateConnect function.
	if config != nil && config.ValidateConnect == nil && len(listHosts(config)) > 1 {
		d.config.Logger.Warn("postgres: the application's pool has several hosts, and can connect to a standby " +
			"after a restart or failover; add target_session_attrs=read-write to its URL")
	}
	return nil
}
