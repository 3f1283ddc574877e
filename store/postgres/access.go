package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof/store/internal/apptx"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// selectMissingGrants returns the GRANT statements that the connection's role still needs for the
// tables in $1, a list with commas.
const selectMissingGrants = `SELECT coalesce(string_agg(statement, '; ' ORDER BY statement), '') FROM (
	SELECT format('GRANT %s ON %s TO %I', string_agg(privilege, ', '), name, current_user) AS statement
	FROM unnest(string_to_array($1, ',')) name, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) privilege
	WHERE NOT has_table_privilege(name, privilege) GROUP BY name
	UNION ALL SELECT format('ALTER TABLE %s DISABLE ROW LEVEL SECURITY', name)
	FROM unnest(string_to_array($1, ',')) name
	WHERE row_security_active(name) AND NOT EXISTS (SELECT FROM pg_policy WHERE polrelid = name::regclass)) missing`

// checkGrants reads the result of selectMissingGrants. Some tables are first written after an
// external call, which is too late to find that a privilege is missing.
func checkGrants(row pgx.Row) error {
	var missing string
	if err := row.Scan(&missing); err != nil {
		return setupError(err)
	}
	if missing != "" {
		return sqltable.Misconfigured("postgres: the role lacks privileges on the store's tables", missing, nil)
	}
	return nil
}

// checkPreparedStatements returns an error if connections with this configuration prepare statements,
// and a pooler mixes them up. Requests would otherwise fail only under load, at any step.
func (d *database) checkPreparedStatements(ctx context.Context, config *pgxpool.Config) error {
	if !d.config.Pooled || config.ConnConfig.DefaultQueryExecMode != pgx.QueryExecModeCacheStatement {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, d.config.Timeout)
	defer cancel()

	// Any other failure proves nothing: the pooler may just be short of server connections.
	err := d.prepareOnTwoConnections(ctx)
	// The errors of a lost or duplicate prepared statement are those with this hint.
	if setupHints[apptx.SQLState(err)] == poolerHint {
		return notDone(err)
	}
	return nil
}

// prepareOnTwoConnections tests whether a pooler mixes up prepared statements, by preparing the
// same name on two connections as concurrent requests would. If the second gets the server
// connection that the first has used, it finds the name taken. If the first then gets another
// server connection, its statement is gone. The second's open transaction keeps its server
// connection occupied.
func (d *database) prepareOnTwoConnections(ctx context.Context) error {
	const name, query = "retryproof_probe", "SELECT 1"

	first, err := d.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer discard(ctx, first)

	second, err := d.pool.Acquire(ctx)
	if err != nil {
		return err
	}
	defer discard(ctx, second)

	if _, err := first.Conn().Prepare(ctx, name, query); err != nil {
		return err
	}
	return pgx.BeginFunc(ctx, second, func(tx pgx.Tx) error {
		if _, err := tx.Prepare(ctx, name, query); err != nil {
			return err
		}
		_, err := first.Exec(ctx, name)
		return err
	})
}
