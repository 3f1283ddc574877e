package stream_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/stream"
	"github.com/retryproof/retryproof/store"
)

// hourly is a result whose key is a time.
type hourly struct {
	Hour  time.Time
	Label string
	Sum   int64
}

var hours = stream.NewTables("hours", func(h *hourly, c *store.Columns) {
	c.Time("hour", &h.Hour)
	c.Key()
	c.Changes()
	store.Text(c, "label", &h.Label)
	store.Int(c, "sum", &h.Sum)
})

func TestJob_OneStoredKeyIsOneResult(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		times []string
		label func(sale) string
		want  string
	}{
		"two spellings of UTC": {times: []string{"2026-12-22T10:00:00Z", "2026-12-22T10:00:00+00:00"}},
		"a half-hour offset":   {times: []string{"2026-12-22T15:30:00+05:30"}},
		"below a microsecond":  {times: []string{"2026-12-22T10:00:00Z", "2026-12-22T10:00:00.0000001Z"}},
		"a field outside the key": {
			times: []string{"2026-12-22T10:00:00Z"},
			label: func(s sale) string { return s.Merchant },
			want:  "m0", // the first event creates the result
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newFixture(t)
			p := stream.Program[hourly, sale]{
				Tables: hours,
				Row: func(s sale) (key hourly, err error) {
					if test.label != nil {
						key.Label = test.label(s)
					}
					key.Hour, err = time.Parse(time.RFC3339, s.Kind)
					return key, err
				},
				Step: func(h hourly, s sale) hourly { h.Sum += s.Amount; return h },
			}

			for process := range 2 {
				for i := range 5 {
					data := sale{Merchant: fmt.Sprint("m", i), Amount: 1, Kind: test.times[i%len(test.times)]}
					w.log.events = append(w.log.events, event{ID: fmt.Sprint(process, "-", i), At: now, Data: data})
				}
				job, err := stream.New(w.db, &reader{topic: w.log}, p, w.config)
				if err != nil {
					t.Fatal(err)
				}
				_, err = job.RunOnce(t.Context())
				if err := errors.Join(err, job.Close(t.Context())); err != nil {
					t.Fatal(err)
				}
			}

			key := hourly{Hour: time.Date(2026, 12, 22, 10, 0, 0, 0, time.UTC)}
			got, err := hours.Get(t.Context(), w.db, "totals", []hourly{key})
			if err != nil || got[0].Sum != 10 || got[0].Label != test.want {
				t.Errorf("got %+v, %v, want the sum 10 and the label %q", got, err, test.want)
			}
		})
	}
}
