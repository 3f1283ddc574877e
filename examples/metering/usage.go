package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"maps"
	"slices"
	"time"
)

// maxSpent limits a customer's spending. All their other sums are smaller, so none can overflow.
const maxSpent = 1 << 62

// price returns a record's cost in cents. If your price changes, choose it by r.At.
func price(r record) int64 { return 2 * r.Units }

// customer is a locked row. count writes its exported fields back.
type customer struct {
	ID        string `json:"id"`
	Spent     int64  `json:"spent"`
	WarnedOn  string `json:"warned_on"`
	TopUps    int64  `json:"top_ups"`
	ToppingUp bool   `json:"topping_up"`

	zoneName, openMonth        string
	dailyCap, paid, topUpAfter int64
	zone                       *time.Location
}

type total struct {
	Customer string `json:"customer"`
	Invoice  string `json:"invoice"`
	Day      string `json:"day"`
	Units    int64  `json:"units"`
	Cents    int64  `json:"cents"`
}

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
	customers := map[string]*customer{}
	for _, r := range batch {
		customers[r.Customer] = nil
	}

	const lock = `SELECT id, spent, warned_on, top_ups, topping_up, zone, open_month, daily_cap, paid, top_up_after
		FROM customers WHERE id IN (SELECT value FROM json_array_elements_text($1))
		ORDER BY id FOR NO KEY UPDATE`
	locked, err := query(ctx, tx, s.dialect(lock), slices.Collect(maps.Keys(customers)), func(c *customer) []any {
		return []any{&c.ID, &c.Spent, &c.WarnedOn, &c.TopUps, &c.ToppingUp,
			&c.zoneName, &c.openMonth, &c.dailyCap, &c.paid, &c.topUpAfter}
	})

	zones := map[string]*time.Location{} // LoadLocation reads a file each time
	for _, c := range locked {
		if zones[c.zoneName] == nil {
			zones[c.zoneName], _ = time.LoadLocation(c.zoneName) // store reports an unknown zone
		}
		if c.zone = zones[c.zoneName]; c.zone != nil {
			customers[c.ID] = &c
		}
	}
	return customers, err
}

// insertRecords returns the records that were not stored yet, each once.
func (s *service) insertRecords(ctx context.Context, tx *sql.Tx, batch []record) ([]record, error) {
	const insert = `INSERT INTO records (customer, id, units, at, invoice)
		SELECT * FROM json_to_recordset($1) AS sent (customer text, id text, units bigint, at timestamptz, invoice text)
		ON CONFLICT DO NOTHING RETURNING customer, id, units, at, invoice`
	fresh, err := query(ctx, tx, s.dialect(insert), batch, func(r *record) []any {
		return []any{&r.Customer, &r.ID, &r.Units, &r.At, &r.Invoice}
	})
	if err != nil || len(fresh) == len(batch) {
		return fresh, err
	}

	const compare = `SELECT customer, id
		FROM json_to_recordset($1) AS sent (customer text, id text, units bigint, at timestamptz)
		WHERE (units, at) <> (SELECT units, at FROM records WHERE customer = sent.customer AND id = sent.id)`
	changed, err := query(ctx, tx, s.dialect(compare), batch, func(r *record) []any { return []any{&r.Customer, &r.ID} })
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
		if cents > maxSpent-c.Spent {
			return r.invalid("the customer's total would overflow")
		}
		c.Spent += cents

		day := r.At.In(c.zone).Format(time.DateOnly)
		key := [3]string{r.Customer, r.Invoice, day}
		sums[key] = total{r.Customer, r.Invoice, day, sums[key].Units + r.Units, sums[key].Cents + cents}
	}

	const upsert = `INSERT INTO daily_totals AS t (customer, invoice, day, units, cents)
		SELECT * FROM json_to_recordset($1) AS sums (customer text, invoice text, day text, units bigint, cents bigint)
		ON CONFLICT (customer, invoice, day) DO UPDATE SET units = t.units + excluded.units, cents = t.cents + excluded.cents
		RETURNING customer, day, cents`
	totals, err := query(ctx, tx, s.dialect(upsert), slices.Collect(maps.Values(sums)), func(t *total) []any {
		return []any{&t.Customer, &t.Day, &t.Cents}
	})
	if err != nil {
		return err
	}
	for _, t := range totals {
		if err := s.warnIfNearCap(ctx, tx, customers[t.Customer], t); err != nil {
			return err
		}
		if err := s.topUpIfLow(ctx, tx, customers[t.Customer]); err != nil {
			return err
		}
	}

	const save = `UPDATE customers
		SET spent = c.spent, warned_on = c.warned_on, top_ups = c.top_ups, topping_up = c.topping_up
		FROM json_to_recordset($1) AS c (id text, spent bigint, warned_on text, top_ups bigint, topping_up boolean)
		WHERE customers.id = c.id`
	_, err = query[any](ctx, tx, s.dialect(save), slices.Collect(maps.Values(customers)), nil)
	return err
}

// query passes input as JSON in $1, so that any number of rows takes one round trip. It scans each
// row of the result into the fields that columns returns.
func query[Row any](ctx context.Context, tx *sql.Tx, text string, input any, columns func(*Row) []any) ([]Row, error) {
	encoded, err := json.Marshal(input)
	if err != nil {
		return nil, err
	}
	rows, err := tx.QueryContext(ctx, text, string(encoded))
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()

	var result []Row
	for rows.Next() {
		var row Row
		if err := rows.Scan(columns(&row)...); err != nil {
			return nil, err
		}
		result = append(result, row)
	}
	return result, rows.Err()
}
