//go:build integration

package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/postgres"
)

// inTheRequest is the example, unchanged.
func inTheRequest(t *trial) (http.HandlerFunc, func() int64) {
	return t.newService(postgres.Config{}).postUsage, t.countedCents
}

// handWritten writes the example's tables with pgx and arrays, without the library. It validates
// nothing, drops a changed record in silence, and checks for no warning or top-up.
func handWritten(t *trial) (http.HandlerFunc, func() int64) {
	pool, err := pgxpool.New(t.t.Context(), t.address)
	must(t.t, err)
	t.t.Cleanup(pool.Close)

	return t.handle(func(r *http.Request) error {
		var batch []record
		if err := json.NewDecoder(r.Body).Decode(&batch); err != nil {
			return err
		}
		return pgx.BeginFunc(r.Context(), pool, func(tx pgx.Tx) error { return t.storeByHand(r.Context(), tx, batch) })
	}), t.countedCents
}

func (t *trial) storeByHand(ctx context.Context, tx pgx.Tx, batch []record) error {
	openMonths := map[string]string{}
	for _, r := range batch {
		openMonths[r.Customer] = ""
	}
	var r record
	rows, _ := tx.Query(ctx, `SELECT id, open_month FROM customers WHERE id = ANY ($1) ORDER BY id FOR NO KEY UPDATE`,
		slices.Collect(maps.Keys(openMonths)))
	_, err := pgx.ForEachRow(rows, []any{&r.Customer, &r.Invoice}, func() error {
		openMonths[r.Customer] = r.Invoice
		return nil
	})
	if err != nil {
		return err
	}

	var customers, ids, invoices []string
	var units []int64
	var times []time.Time
	for _, r := range batch {
		customers, ids = append(customers, r.Customer), append(ids, r.ID)
		units, times = append(units, r.Units), append(times, r.At)
		invoices = append(invoices, max(r.At.In(t.zones[r.Customer]).Format(monthLayout), openMonths[r.Customer]))
	}
	totals := map[[3]string][2]int64{}
	rows, _ = tx.Query(ctx, `INSERT INTO records
		SELECT * FROM unnest($1::text[], $2::text[], $3::bigint[], $4::timestamptz[], $5::text[])
		ON CONFLICT DO NOTHING RETURNING customer, units, at, invoice`, customers, ids, units, times, invoices)
	_, err = pgx.ForEachRow(rows, []any{&r.Customer, &r.Units, &r.At, &r.Invoice}, func() error {
		key := [3]string{r.Customer, r.Invoice, r.At.In(t.zones[r.Customer]).Format(time.DateOnly)}
		totals[key] = [2]int64{totals[key][0] + r.Units, totals[key][1] + price(r)}
		return nil
	})
	if err != nil || len(totals) == 0 {
		return err
	}

	var days []string
	var cents []int64
	customers, invoices, units = nil, nil, nil
	for key, sum := range totals {
		customers, invoices, days = append(customers, key[0]), append(invoices, key[1]), append(days, key[2])
		units, cents = append(units, sum[0]), append(cents, sum[1])
	}
	_, err = tx.Exec(ctx, `WITH sums (customer, invoice, day, units, cents) AS (
			SELECT * FROM unnest($1::text[], $2::text[], $3::text[], $4::bigint[], $5::bigint[])
		), totals AS (
			INSERT INTO daily_totals AS t SELECT * FROM sums ON CONFLICT (customer, invoice, day)
			DO UPDATE SET units = t.units + excluded.units, cents = t.cents + excluded.cents
		)
		UPDATE customers SET spent = spent + s.cents
		FROM (SELECT customer, sum(cents) AS cents FROM sums GROUP BY customer) AS s WHERE id = s.customer`,
		customers, invoices, days, units, cents)
	return err
}

// eventPerBatch publishes each request's records as one event, whose subscriber runs the example's code.
func eventPerBatch(t *trial) (http.HandlerFunc, func() int64) {
	s := t.newService(postgres.Config{})
	must(t.t, s.client.Subscribe("count", func(ctx context.Context, tx *sql.Tx, m retryproof.Message) error {
		var batch []record
		if err := json.Unmarshal(m.Body, &batch); err != nil {
			return err
		}
		return s.store(ctx, tx, batch)
	}))

	return t.accept(func(ctx context.Context, tx *sql.Tx, batch []record) error {
		return s.client.Publish(ctx, tx, retryproof.Event{Type: "used", Body: []byte(encode(batch...))})
	}), t.countedCents
}

// eventPerRecord lets the inbox drop duplicates, and so stores no records. It sums with the example's code.
func eventPerRecord(t *trial) (http.HandlerFunc, func() int64) {
	s := t.newService(postgres.Config{})
	count := func(ctx context.Context, tx *sql.Tx, messages []retryproof.Message) error {
		batch := make([]record, len(messages))
		for i, m := range messages {
			if err := json.Unmarshal(m.Body, &batch[i]); err != nil {
				return err
			}
		}
		customers, err := s.lockCustomers(ctx, tx, batch)
		if err != nil {
			return err
		}
		return s.count(messages[0].Context(ctx), tx, customers, batch)
	}
	must(t.t, s.client.SubscribeBatch("count", count))

	return t.accept(func(ctx context.Context, tx *sql.Tx, batch []record) error {
		events := make([]retryproof.Event, len(batch))
		for i, r := range batch {
			body, _ := json.Marshal(r) // these fields always encode
			events[i] = retryproof.Event{ID: r.Customer + "/" + r.ID, Type: "used", Body: body}
		}
		return s.client.Publish(ctx, tx, events...)
	}), t.countedCents
}

var streamTotals = stream.NewTables("usage", func(t *total, c *store.Columns) {
	store.Text(c, "customer", &t.customer)
	store.Text(c, "day", &t.day)
	c.Key()
	c.Changes()
	store.Int(c, "units", &t.units)
	store.Int(c, "cents", &t.cents)
})

// streamJob appends the records to a table, from which a job computes daily totals. It keeps no
// balances, and no record is late enough to need a recount.
func streamJob(t *trial) (http.HandlerFunc, func() int64) {
	s := t.newService(postgres.Config{Tables: streamTotals.Schemas()})
	t.exec(`CREATE TABLE log (seq bigint PRIMARY KEY, customer text, id text, units bigint, at timestamptz);
		CREATE TABLE log_end AS SELECT 0::bigint AS seq`)

	program := stream.Program[total, record]{
		Tables: streamTotals,
		Row: func(r record) (total, error) {
			return total{customer: r.Customer, day: r.At.In(t.zones[r.Customer]).Format(time.DateOnly)}, nil
		},
		Step: func(sum total, r record) total {
			sum.units += r.Units
			sum.cents += price(r)
			return sum
		},
	}
	must(t.t, stream.Register(s.client, &logSource{db: t.db}, program, nil, stream.Config{}))

	counted := func() (cents int64) {
		must(t.t, streamTotals.Each(t.t.Context(), s.client.DB(), "main", nil, nil, func(sum total) bool {
			cents += sum.cents
			return true
		}))
		return cents
	}
	return t.accept(func(ctx context.Context, tx *sql.Tx, batch []record) error {
		_, err := tx.ExecContext(ctx, `WITH reserved AS (UPDATE log_end SET seq = seq + $5 RETURNING seq - $5 AS seq)
			INSERT INTO log SELECT seq + row_number() OVER (), sent.*
			FROM reserved, unnest($1::text[], $2::text[], $3::bigint[], $4::timestamptz[]) AS sent`,
			append(arrays(batch, recordFields)[:4], len(batch))...)
		return err
	}), counted
}

type logSource struct {
	db  *sql.DB
	seq int
}

func (s *logSource) Seek(_ context.Context, at stream.Position) error {
	s.seq, _ = strconv.Atoi(string(at)) // empty at first
	return nil
}

func (s *logSource) Read(ctx context.Context, limit int) (events []stream.Event[record], _ stream.Position, _ error) {
	rows, err := s.db.QueryContext(ctx, `SELECT * FROM log WHERE seq > $1 ORDER BY seq LIMIT $2`, s.seq, limit)
	if err != nil {
		return nil, "", err
	}
	defer func() { _ = rows.Close() }()

	seq := s.seq
	for rows.Next() {
		var r record
		if err := rows.Scan(&seq, &r.Customer, &r.ID, &r.Units, &r.At); err != nil {
			return nil, "", err
		}
		events = append(events, stream.Event[record]{ID: r.Customer + "/" + r.ID, At: r.At, Data: r})
	}
	if err := rows.Err(); err != nil {
		return nil, "", err
	}
	s.seq = seq
	return events, stream.Position(strconv.Itoa(seq)), nil
}

func (*logSource) Confirm(context.Context, stream.Position) error { return nil }

// accept reads a batch as the example does, and passes it to save in a transaction.
func (t *trial) accept(save func(context.Context, *sql.Tx, []record) error) http.HandlerFunc {
	return t.handle(func(r *http.Request) error {
		batch, err := readBatch(r.Body, time.Now())
		if err != nil {
			return err
		}
		return t.client.Transact(r.Context(), func(ctx context.Context, tx *sql.Tx) error { return save(ctx, tx, batch) })
	})
}

func (t *trial) handle(serve func(*http.Request) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if err := serve(r); err != nil {
			t.t.Error(err)
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		w.WriteHeader(http.StatusNoContent)
	}
}
