package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

const (
	maxRecords = 500
	maxUnits   = 1_000_000_000
	maxDays    = 90               // older records may be deleted, because their resends are rejected
	maxAhead   = 10 * time.Minute // a gateway's clock may be fast
)

type record struct {
	Customer, ID string
	Units        int64
	At           time.Time // in microseconds, as PostgreSQL stores it
	Invoice      string    // set by store
}

// postUsage responds with 204 once every record is counted. Authenticate the gateway before it.
func (s *service) postUsage(w http.ResponseWriter, r *http.Request) {
	batch, err := readBatch(r.Body, s.now())
	if err == nil && len(batch) > 0 {
		err = s.client.Transact(r.Context(), func(ctx context.Context, tx *sql.Tx) error {
			return s.store(ctx, tx, batch)
		})
	}
	if err != nil {
		slog.Warn("batch was not acknowledged", "error", err)
		idempotency.ProblemOf(err).Write(w) // 400 for retryproof.Invalid, otherwise 5xx
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func readBatch(body io.Reader, now time.Time) (batch []record, _ error) {
	text, err := io.ReadAll(io.LimitReader(body, 1<<20))
	if err != nil {
		return nil, err // no 400, because the gateway must resend this batch
	}
	var items []struct { // a value of another type stays empty, and is reported with its record below
		Customer, ID, At string
		Units            json.RawMessage
	}
	if err := json.Unmarshal(text, &items); err != nil && len(items) == 0 {
		return nil, retryproof.Invalid("the body must be a JSON array of records, and at most 1 MiB")
	}

	for i, item := range items {
		units, unitsErr := strconv.ParseInt(string(item.Units), 10, 64)
		at, atErr := time.Parse(time.RFC3339, item.At)
		r := record{Customer: item.Customer, ID: item.ID, Units: units, At: at.UTC().Truncate(time.Microsecond)}
		switch {
		case i == maxRecords:
			return nil, r.invalid("a batch holds at most %d records; split it", maxRecords)
		case !validID(r.Customer) || !validID(r.ID):
			return nil, r.invalid("item %d needs a customer and an id of 1 to 128 bytes of text", i+1)
		case unitsErr != nil || units < 0 || units > maxUnits:
			return nil, r.invalid("units must be an integer from 0 to %d", maxUnits)
		case atErr != nil || now.Sub(at) > maxDays*24*time.Hour || at.Sub(now) > maxAhead:
			return nil, r.invalid("at must be an RFC 3339 time within the last %d days", maxDays)
		}
		batch = append(batch, r)
	}
	return batch, nil
}

// validID rejects NUL, which PostgreSQL cannot store. It also rejects U+FFFD, with which the
// decoder replaces invalid UTF-8, because different IDs would then be equal.
func validID(id string) bool {
	return id != "" && len(id) <= 128 && !strings.Contains(id, "\x00") && !strings.Contains(id, "\uFFFD")
}

func (r record) invalid(format string, args ...any) error {
	name := fmt.Sprintf("record %.128q of customer %.128q: ", r.ID, r.Customer)
	return retryproof.Invalid(name + fmt.Sprintf(format, args...))
}
