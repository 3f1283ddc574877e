package serve

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"
	_ "time/tzdata" // a small image has no time zones

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
)

// totalsFlags are about merchants' daily totals.
type totalsFlags struct {
	Totals      string            `help:"Who adds up merchants' daily totals: serve; decoding, which is serve too, from PostgreSQL's log (it needs wal_level = logical and a role with REPLICATION); or elsewhere, such as the job for Apache Flink." enum:"serve,decoding,elsewhere" default:"serve"`
	DecodingURL string            `name:"decoding-url" type:"address" env:"RETRYPROOF_DECODING_URL" help:"The database of --store for --totals decoding, as another role or past a pooler: postgres://…, or file:PATH of a file with the URL. As --store by default." placeholder:"URL"`
	TimeZones   map[string]string `name:"time-zones" help:"Time zones in which merchants' days begin; * is all others. UTC by default." placeholder:"m1=Europe/Berlin;*=UTC"`
}

// everybodyElse stands for the merchants that --time-zones does not name.
const everybodyElse = "*"

// readZones reads --time-zones.
func readZones(names map[string]string) (func(merchant string) *time.Location, error) {
	zones := map[string]*time.Location{everybodyElse: time.UTC}
	var errs []error
	for _, merchant := range slices.Sorted(maps.Keys(names)) {
		zone, err := time.LoadLocation(names[merchant])
		if err != nil || names[merchant] == "Local" {
			errs = append(errs, fmt.Errorf("--time-zones: %s: %q is no time zone: give a name such as Europe/Berlin", merchant, names[merchant]))
		}
		zones[merchant] = zone
	}
	return func(merchant string) *time.Location { return cmp.Or(zones[merchant], zones[everybodyElse]) }, errors.Join(errs...)
}

// openTotals says who adds up the merchants' totals, and from what.
func (s *site) openTotals(ctx context.Context) (err error) {
	if s.config.TimeZone, err = readZones(s.flags.TimeZones); err != nil {
		return cli.Misuse(err)
	}
	s.config.ExternalTotals = s.flags.Totals == "elsewhere"
	if s.flags.Totals == "decoding" {
		return s.openDecoding(ctx)
	}
	if s.ledger.Kind == "postgres" {
		s.warnOfLeftSlot(ctx)
	}
	return nil
}
