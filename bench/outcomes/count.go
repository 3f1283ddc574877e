package main

import (
	"context"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// An openCall is one that its library shows as failed or unfinished.
type openCall struct {
	Number int
	Active bool // the library has not given up
}

// history is what the provider knows about one call.
type history struct {
	requests int
	effects  int
	underway bool // a request has yet to land
	cutOff   bool // a fault kept the reply to an effect from the worker
}

// A tally counts calls. One call can be in several counts.
type tally struct {
	made     int // took effect
	cutOff   int
	doubled  int // took effect more than once
	lost     int // took no effect, and the library does not show that
	operator int // open, whether or not they took effect
	active   int
	underway int
	requests int // to make a call; searches do not count
}

// finished reports whether the library has nothing left to try, and every request has landed.
func (t tally) finished() bool { return t.active == 0 && t.underway == 0 }

// count tallies a trial. histories is what the provider saw of each call, indexed by the call's
// number, and open lists the calls that the library shows as failed or unfinished. A call is lost
// if it had no effect and is not in that list.
func count(histories []history, open []openCall) tally {
	t := tally{operator: len(open)}
	shown := map[int]bool{}
	for _, call := range open {
		shown[call.Number] = true
		if call.Active {
			t.active++
		}
	}

	for number, h := range histories {
		t.requests += h.requests
		if h.effects > 0 {
			t.made++
		} else if !shown[number] {
			t.lost++
		}
		if h.effects > 1 {
			t.doubled++
		}
		if h.underway {
			t.underway++
		}
		if h.cutOff {
			t.cutOff++
		}
	}
	return t
}

// listByQuery lists open calls with a query that selects the fields of [openCall].
func listByQuery(pool *pgxpool.Pool, query string) listFunc {
	return func(ctx context.Context) ([]openCall, error) {
		rows, err := pool.Query(ctx, query)
		if err != nil {
			return nil, err
		}
		defer rows.Close()
		return pgx.CollectRows(rows, pgx.RowToStructByPos[openCall])
	}
}
