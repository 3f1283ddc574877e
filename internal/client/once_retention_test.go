package client_test

import (
	"context"
	"log/slog"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/testing/apptest"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

const year = 365 * 24 * time.Hour

func keysFor(d time.Duration) func(*retryproof.Config) {
	return func(c *retryproof.Config) { c.Retention.Keys = d }
}

func TestOnce_KeyOutlivesItsResultByDefault(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	a.Must(deposit10(a))

	a.Clock.Advance(apptest.Month)
	a.WantStep("prune", 0)
	a.Must(deposit10(a))

	a.Clock.Advance(time.Second)
	a.Must(deposit10(a)) // the result is replayed until it is pruned
	a.WantStep("prune", 1)
	a.WantError(deposit10(a), retrytype.Done, retrytype.CodeResultExpired)

	a.Clock.Advance(100 * year)
	a.WantStep("prune", 0)
	a.WantError(deposit10(a), retrytype.Done, retrytype.CodeResultExpired)
	a.WantError(apptest.OnceReturning(a, "another input", 0), retrytype.NotDone, retrytype.CodeKeyReused)
	a.WantBalance("ann", 10)
}

func TestOnce_EmptyResultNeverExpires(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t)
	welcome := func() error {
		credit := func(ctx context.Context, tx store.DB) (struct{}, error) {
			return struct{}{}, apptest.Credit(ctx, tx, "ann", 5)
		}
		return apptest.ErrOf(retryproof.Once(t.Context(), a.Client, apptest.Scope, struct{}{}, credit))
	}
	a.Must(welcome())

	a.Clock.Advance(2 * apptest.Month)
	a.WantStep("prune", 1)
	a.Must(welcome())
	a.WantBalance("ann", 5)
}

func TestRetention_KeysExpireAfterTheirResults(t *testing.T) {
	t.Parallel()
	for _, prune := range []bool{false, true} {
		a := apptest.NewApp(t, keysFor(year))
		a.Must(deposit10(a))

		a.Clock.Advance(year)
		a.WantStep("prune", 1)
		a.WantError(deposit10(a), retrytype.Done, retrytype.CodeResultExpired)

		a.Clock.Advance(time.Second)
		if prune {
			a.WantStep("prune", 1)
			a.WantStep("prune", 0)
		}
		a.Must(deposit10(a))
		a.Must(deposit10(a))
		a.WantBalance("ann", 20)
	}
}

func TestRetention_ResultsAloneExpiresKeysToo(t *testing.T) {
	t.Parallel()
	for _, prune := range []bool{false, true} {
		a := apptest.NewApp(t, func(c *retryproof.Config) { c.Retention.Results = time.Hour })
		a.Must(deposit10(a))

		a.Clock.Advance(time.Hour)
		a.WantStep("prune", 0)
		a.Must(deposit10(a))
		a.WantBalance("ann", 10)

		a.Clock.Advance(time.Second)
		if prune {
			a.WantStep("prune", 1)
		}
		a.Must(deposit10(a))
		a.WantBalance("ann", 20)
	}
}

func TestRetention_KeysCanBeForeverWithShortResults(t *testing.T) {
	t.Parallel()
	a := apptest.NewApp(t, func(c *retryproof.Config) {
		c.Retention = retryproof.RetentionConfig{Results: time.Hour, Keys: math.MaxInt64}
	})
	a.Must(deposit10(a))

	a.Clock.Advance(100 * year)
	a.WantStep("prune", 1)
	a.WantError(deposit10(a), retrytype.Done, retrytype.CodeResultExpired)
}

// A release without Retention.Keys keeps a key only if its delete_at is never.
func TestRetention_KeptKeySurvivesThePrunerOfAnEarlierRelease(t *testing.T) {
	t.Parallel()
	table := engine.RecordsTable()
	deleteAt := slices.IndexFunc(table.Columns, func(c store.Column) bool { return c.Name == "delete_at" })

	for _, keys := range []time.Duration{0, year} {
		a := apptest.NewApp(t, keysFor(keys))
		wantNever := func(when string) {
			rows, err := a.DB().List(t.Context(), store.List{Table: table, Limit: 1})
			a.Must(err)
			apptest.Equal(t, "delete_at "+when, rows[0][deleteAt].Int, scheduler.Never.UnixMicro())
		}

		a.Must(deposit10(a))
		wantNever("with the result")

		a.Clock.Advance(2 * apptest.Month)
		a.WantStep("prune", 1)
		wantNever("without the result")
	}
}

func TestNew_ChecksRetentionOfKeys(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		retention      retryproof.RetentionConfig
		warns, invalid bool
	}{
		"defaults":              {},
		"only Results":          {retention: retryproof.RetentionConfig{Results: time.Hour}, warns: true},
		"both":                  {retention: retryproof.RetentionConfig{Results: time.Hour, Keys: time.Hour}},
		"below Results":         {retention: retryproof.RetentionConfig{Results: year, Keys: time.Hour}, invalid: true},
		"below default Results": {retention: retryproof.RetentionConfig{Keys: time.Hour}, invalid: true},
		"negative":              {retention: retryproof.RetentionConfig{Keys: -1}, invalid: true},
	} {
		var log strings.Builder
		_, err := retryproof.New(memory.New(), retryproof.Config{
			Service:   "shop",
			Retention: test.retention,
			Logger:    slog.New(slog.NewTextHandler(&log, nil)),
		})
		apptest.Equal(t, name+": invalid", retrytype.CodeOf(err) == retrytype.CodeInvalid, test.invalid)
		apptest.Equal(t, name+": warns", strings.Contains(log.String(), "Config.Retention.Keys"), test.warns)
	}
}
