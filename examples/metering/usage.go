package main

import (
	"context"
	"database/sql"
	"maps"
	"slices"
	"time"
)

// maxSpent limits a customer's spending. All their other sums are smaller, so none can overflow.
const maxSpent = 1 << 62

// price returns a record's cost in cents. If your price changes, choose it by r.At.
func price(r record) int64 { return 2 * r.Units }

// customer is a row that this transaction has locked.
type customer struct {
	id, zoneName, openMonth, warnedOn         string
	dailyCap, paid, spent, topUps, topUpAfter int64
	toppingUp                                 bool
	zone                                      *time.Location
}

type total struct {
	customer, invoice, day string
	units, cents           int64
}

func recordFields(r *record) []any { return []any{&r.Customer, &r.ID, &r.Units, &r.At, &r.Invoice} }
func totalFields(t *total) []any   { return []any{&t.customer, &t.invoice, &t.day, &t.units, &t.cents} }

// store counts those records of a batch that are new.
func (s *service) store(ctx context.Context, tx *sql.Tx, batch []record) error {
	customers, err := s.lockCustomers(ctx, tx, batch)
	if err != nil {
		return err
	}
	for i, r := range batch {
		c := customers[r.Customer]
		if c == nil {
			return r.invalid("the customer is unknown, or has an unknown time zone")
		}
		// If the record's month has closed, the next invoice bills it.
		batch[i].Invoice = max(r.At.In(c.zone).Format(monthLayout), c.openMonth)
	}

	fresh, err := s.insertRecords(ctx, tx, batch)
	if err != nil || len(fresh) == 0 {
		return err
	}
	return s.count(ctx, tx, customers, fresh)
}

// lockCustomers runs before any write, and locks in one order, so no two batches can deadlock.
func (s *service) lockCustomers(ctx context.Context, tx *sql.Tx, batch []record) (map[string]*customer, error) {
	const lock = `SELECT id, zone, open_month, warned_on, daily_cap, paid, spent, top_ups, top_up_after, topping_up
		FROM customers WHERE id IN (SELECT id FROM unnest($1::text[]) AS sent (id)) ORDER BY id FOR NO KEY UPDATE`
	ids := arrays(batch, func(r *record) []any { return []any{&r.Customer} })
	locked, err := query(ctx, s, tx, lock, ids, func(c *customer) []any {
		return []any{&c.id, &c.zoneName, &c.openMonth, &c.warnedOn,
			&c.dailyCap, &c.paid, &c.spent, &c.topUps, &c.topUpAfter, &c.toppingUp}
	})

	customers := map[string]*customer{}
	zones := map[string]*time.Location{} // LoadLocation reads a file each time
	for _, c := range locked {
		if zones[c.zoneName] == nil {
			zones[c.zoneName], _ = time.LoadLocation(c.zoneName) // store reports an unknown zone
		}
		if c.zone = zones[c.zoneName]; c.zone != nil {
			customers[c.id] = &c
		}
	}
	return customers, err
}

// insertRecords returns the records that were not stored yet, each once.
func (s *service) insertRecords(ctx context.Context, tx *sql.Tx, batch []record) ([]record, error) {
	const sent = `unnest($1::text[], $2::text[], $3::bigint[], $4::timestamptz[], $5::text[])
		AS sent (customer, id, units, at, invoice)`
	const insert = `INSERT INTO records (customer, id, units, at, invoice) SELECT * FROM ` + sent + `
		ON CONFLICT DO NOTHING RETURNING customer, id, units, at, invoice`
	args := arrays(batch, recordFields)
	fresh, err := query(ctx, s, tx, insert, args, recordFields)
	if err != nil || len(fresh) == len(batch) {
		return fresh, err
	}

	const compare = `SELECT customer, id FROM ` + sent + `
		WHERE (units, at) <> (SELECT units, at FROM records WHERE customer = sent.customer AND id = sent.id)`
	changed, err := query(ctx, s, tx, compare, args, func(r *record) []any { return []any{&r.Customer, &r.ID} })
	if len(changed) > 0 {
		return nil, changed[0].invalid("this ID was already sent with other units or another time")
	}
	return fresh, err
}

// count adds new records to the balances and daily totals, and starts warnings and top-ups.
func (s *service) count(ctx context.Context, tx *sql.Tx, customers map[string]*customer, fresh []record) error {
	sums := map[[3]string]total{} // by the key of daily_totals
	for _, r := range fresh {
		c, cents := customers[r.Customer], price(r)
		if cents > maxSpent-c.spent {
			return r.invalid("the customer's total would overflow")
		}
		c.spent += cents

		day := r.At.In(c.zone).Format(time.DateOnly)
		key := [3]string{r.Customer, r.Invoice, day}
		sums[key] = total{r.Customer, r.Invoice, day, sums[key].units + r.Units, sums[key].cents + cents}
	}

	const upsert = `INSERT INTO daily_totals AS t (customer, invoice, day, units, cents)
		SELECT * FROM unnest($1::text[], $2::text[], $3::text[], $4::bigint[], $5::bigint[])
			AS sums (customer, invoice, day, units, cents)
		ON CONFLICT (customer, invoice, day) DO UPDATE SET units = t.units + excluded.units, cents = t.cents + excluded.cents
		RETURNING customer, invoice, day, units, cents`
	totals, err := query(ctx, s, tx, upsert, arrays(slices.Collect(maps.Values(sums)), totalFields), totalFields)
	if err != nil {
		return err
	}
	for _, t := range totals {
		if err := s.warnIfNearCap(ctx, tx, customers[t.customer], t); err != nil {
			return err
		}
		if err := s.topUpIfLow(ctx, tx, customers[t.customer]); err != nil {
			return err
		}
	}

	const save = `UPDATE customers
		SET spent = c.spent, warned_on = c.warned_on, top_ups = c.top_ups, topping_up = c.topping_up
		FROM unnest($1::text[], $2::bigint[], $3::text[], $4::bigint[], $5::boolean[])
			AS c (id, spent, warned_on, top_ups, topping_up) WHERE customers.id = c.id`
	changes := arrays(totals, func(t *total) []any {
		c := customers[t.customer] // one with several totals repeats, with the same values
		return []any{c.id, c.spent, c.warnedOn, c.topUps, c.toppingUp}
	})
	_, err = query[any](ctx, s, tx, save, changes, nil)
	return err
}

// arrays returns an array for each field of the rows. With unnest, one statement then takes them all.
func arrays[Row any](rows []Row, fields func(*Row) []any) (args []any) {
	columns := make([][]any, len(fields(&rows[0])))
	for i := range rows {
		for j, field := range fields(&rows[i]) {
			columns[j] = append(columns[j], field)
		}
	}
	for _, column := range columns {
		args = append(args, column)
	}
	return args
}

// query returns a statement's rows, each scanned into its fields.
func query[Row any](ctx context.Context, s *service, tx *sql.Tx, text string, args []any, fields func(*Row) []any) ([]Row, error) {
	text, args = s.dialect(text, args)
	rows, err := tx.QueryContext(ctx, text, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()

	var result []Row
	for rows.Next() {
		var row Row
		if err := rows.Scan(fields(&row)...); err != nil {
			return nil, err
		}
		result = append(result, row)
	}
	return result, rows.Err()
}
