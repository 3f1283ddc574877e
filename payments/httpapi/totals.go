package httpapi

import (
	"cmp"
	"net/http"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/payments/internal/errs"
)

// showTotals serves GET /merchants/{id}/totals.
func (s *Server) showTotals(r *http.Request) (any, error) {
	merchant := r.PathValue("id")
	if err := s.forMerchant(r, merchant); err != nil {
		return nil, err
	}

	zone := s.totals.Location(merchant)
	today := s.deps.Clock.Now().In(zone)
	from, to, err := readDays(r, today)
	if err != nil {
		return nil, err
	}

	list, err := s.totals.Days(r.Context(), merchant, from, to)
	return map[string]any{
		"merchant_id": merchant,
		"time_zone":   zone.String(),
		"today":       today.Format(time.DateOnly),
		"totals":      list,
	}, err
}

// maxDays limits the date range of one request for a merchant's daily totals.
const maxDays = 366

// readDays parses the inclusive from and to query parameters. They default to the last 30 days.
func readDays(r *http.Request, today time.Time) (from, to time.Time, err error) {
	// day parses one parameter, and keeps the first error in err.
	day := func(name, fallback string) (d time.Time) {
		text := cmp.Or(r.URL.Query().Get(name), fallback)
		d, wrong := time.Parse(time.DateOnly, text)
		if wrong != nil && err == nil {
			err = errs.Invalid(name + " must be a date such as 2026-12-22")
		}
		return d
	}
	to = day("to", today.Format(time.DateOnly))
	from = day("from", to.AddDate(0, 0, -29).Format(time.DateOnly))
	if days := to.Sub(from).Hours()/24 + 1; err == nil && (days < 1 || days > maxDays) {
		err = errs.Invalid("the date range given by from and to must cover 1 to " + strconv.Itoa(maxDays) + " days")
	}
	return from, to, err
}
