package reconcile

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
)

// Remote lists the records that an external provider, such as a payment processor, keeps of the
// application's operations.
type Remote interface {
	// List returns one page of the entries created in [from, to), in a stable order. Pass next
	// as after to get the following page; it is empty on the last page.
	List(ctx context.Context, from, to time.Time, after string) (page []Entry, next string, err error)
}

// Ledger gives access to the application's own records: it reads them and stores the provider's
// outcome in those whose outcome is unknown.
type Ledger interface {
	// List returns one page of the application's entries created in [from, to), in a stable order.
	// Pass next as after to get the following page; it is empty on the last page.
	List(ctx context.Context, from, to time.Time, after string) (page []Entry, next string, err error)
	// Get returns the local entry with the given reference, from any period.
	Get(ctx context.Context, reference string) (e Entry, found bool, err error)
	// Settle stores the outcome of the provider's entry, remote, in the application's entry with
	// the given reference, whose outcome is not final. It reports false if that entry has become
	// final in the meantime.
	Settle(ctx context.Context, reference string, remote Entry) (bool, error)
}

// Config configures [Run]. The zero value only reports differences.
type Config struct {
	// Slack is how far before and after the period the provider's entries are also listed, because
	// the application and the provider create their entries at different times. If the provider's
	// entry is created even later, the local one is reported as MissingRemote or Unresolved;
	// reconcile the period again with a larger Slack. Defaults to 1 hour.
	Slack time.Duration
	// Late is how long after the local entry the provider's entry may be created before it is
	// reported as SettledLate. Defaults to 1 minute.
	Late time.Duration
	// Settle makes Run record the provider's final outcome in each local entry whose outcome is
	// unknown.
	Settle bool
}

// Validate returns an error if a duration is negative.
func (c Config) Validate() error {
	if c.Slack < 0 || c.Late < 0 {
		return fmt.Errorf("reconcile: Slack %v and Late %v must not be negative", c.Slack, c.Late)
	}
	return nil
}

// Report is the result of reconciling one period with [Run].
type Report struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
	// Local and Remote are the numbers of the application's and the provider's entries that were
	// compared.
	Local  int `json:"local"`
	Remote int `json:"remote"`
	// Settled counts the unknown outcomes that were resolved. Failed counts those for which
	// Ledger.Settle returned an error; see Difference.Error.
	Settled     int          `json:"settled"`
	Failed      int          `json:"failed"`
	Differences []Difference `json:"differences"`
}

// Open reports whether any difference still needs an operator's attention. [SettledLate] does
// not, nor does an operation that is pending on both sides, because the two records agree.
func (r Report) Open() bool { return slices.ContainsFunc(r.Differences, Difference.open) }

func (d Difference) open() bool {
	pending := d.Kind == Unresolved && d.Remote != nil && !d.Remote.State.Final()
	return !d.Settled && d.Kind != SettledLate && !pending
}

// Run compares the application's entries (ours) with the provider's (theirs) for the period
// [from, to). A provider's entry in the period is compared with the application's even if the
// latter lies outside the period. In that case, a failure at the provider does not resolve an
// unknown outcome, because another attempt outside the period may have succeeded.
//
// Run returns an error, having changed nothing, if the period or config is invalid or a listing
// fails. Errors from Ledger.Settle are reported in Difference.Error and do not stop the run.
func Run(ctx context.Context, ours Ledger, theirs Remote, from, to time.Time, config Config) (Report, error) {
	r := Report{From: from, To: to, Differences: []Difference{}}
	if err := config.Validate(); err != nil {
		return r, err
	}
	if !from.Before(to) {
		return r, errors.New("reconcile: the start of the period (from) must be before its end (to)")
	}

	slack, late := cmp.Or(config.Slack, time.Hour), cmp.Or(config.Late, time.Minute)
	local, err := listAll(ctx, ours, from, to, func(e Entry) string { return e.Reference })
	if err != nil {
		return r, fmt.Errorf("reconcile: list local records: %w", err)
	}
	remote, err := listAll(ctx, theirs, from.Add(-slack), to.Add(slack), func(e Entry) string { return e.Ref })
	if err != nil {
		return r, fmt.Errorf("reconcile: list remote records: %w", err)
	}

	// A provider's entry in the period may belong to a local entry outside it. Fetch those too.
	known := map[string]bool{}
	for _, e := range local {
		known[e.Reference] = true
	}
	inside := func(e Entry) bool { return !e.At.Before(from) && e.At.Before(to) }
	for _, t := range remote {
		if !known[t.Reference] && inside(t) && t.Reference != "" {
			e, found, err := ours.Get(ctx, t.Reference)
			if err != nil {
				return r, fmt.Errorf("reconcile: get local record %s: %w", t.Reference, err)
			}
			if found {
				local, known[t.Reference] = append(local, e), true
			}
		}
	}

	var relevant []Entry
	// Keep the provider's entries that are in the period or match a local entry. This needs a second
	// loop, because the loop above may add references to known.
	for _, t := range remote {
		if inside(t) || known[t.Reference] {
			relevant = append(relevant, t)
		}
	}
	r.Local, r.Remote = len(local), len(relevant)

	// The provider's entries were listed for the period plus slack on each side. That counts as a
	// complete list only for a local entry inside the period.
	r.Differences = append(r.Differences, compare(local, relevant, late, func(e *Entry) bool { return inside(*e) })...)
	if config.Settle {
		r.settle(ctx, ours)
	}
	return r, nil
}

// settle records the provider's outcome in the local ledger for each Resolvable difference. It
// continues after an error, so that one bad entry blocks neither the others nor the report.
func (r *Report) settle(ctx context.Context, ours Ledger) {
	for i := range r.Differences {
		d := &r.Differences[i]
		if d.Kind != Resolvable {
			continue
		}

		done, err := false, ctx.Err() // start no write after cancellation
		if err == nil {
			done, err = ours.Settle(ctx, d.Local.Reference, *d.Remote)
		}
		switch {
		case err != nil:
			d.Error = clip.Error(err)
			r.Failed++
		case done:
			d.Settled = true
			r.Settled++
		}
	}
}

// listAll returns all pages of the local or remote entries created in [from, to). Pages can shift
// during the listing and repeat an entry, so entries are deduplicated by reference and name(entry);
// the last one wins.
func listAll(ctx context.Context, side Remote, from, to time.Time, name func(Entry) string) ([]Entry, error) {
	var out []Entry
	index := map[[2]string]int{} // index in out by (reference, name)
	for after := ""; ; {
		page, next, err := side.List(ctx, from, to, after)
		if err != nil {
			return nil, err
		}
		for _, e := range page {
			key := [2]string{e.Reference, name(e)}

			// Entries without a name cannot be told apart, so all of them are kept.
			if i, again := index[key]; again && key[1] != "" {
				out[i] = e
				continue
			}
			index[key], out = len(out), append(out, e)
		}
		if next == "" {
			return out, nil
		}
		if next == after {
			return nil, errors.New("the page cursor did not advance: List returned the cursor that it was given")
		}
		after = next
	}
}

// WriteText writes the report as a table.
func (r Report) WriteText(w io.Writer) error {
	failed := ""
	if r.Failed > 0 {
		failed = fmt.Sprintf(", %d failed to resolve", r.Failed)
	}
	if _, err := fmt.Fprintf(
		w,
		"%s to %s: %d local, %d remote, %d different, %d resolved%s\n",
		r.From.UTC().
			Format(time.RFC3339),
		r.To.UTC().Format(time.RFC3339),
		r.Local,
		r.Remote,
		len(r.Differences),
		r.Settled,
		failed,
	); err != nil {
		return err
	}
	if len(r.Differences) == 0 {
		return nil
	}

	// Flush returns any write error.
	t := tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)
	fmt.Fprintln(t, clip.Row("kind", "reference", "remote", "local", "detail"))
	for _, d := range r.Differences {
		kind, detail := string(d.Kind), d.Detail
		if d.Settled {
			kind = "resolved"
		}
		if d.Error != "" {
			detail += "; cannot record the provider's outcome locally: " + d.Error
		}
		fmt.Fprintln(t, clip.Row(kind, d.reference(), formatEntry(d.Remote), formatEntry(d.Local), detail))
	}
	return t.Flush()
}

func formatEntry(e *Entry) string {
	if e == nil {
		return "–"
	}
	return formatState(e) + " " + amount(e)
}
