package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
)

// Search returns the work in any stage that matches f.Contains, with each page sorted newest first.
// Unlike a list, it also finds a part of a word or an ID. It ignores f.Name, and returns CodeInvalid if f.Contains is empty.
//
// A page covers up to 5,000 records or about 8 MiB of inputs, so an empty page proves nothing while
// Page.Next is set. The first page also covers the latest work, and waiting messages.
//
// A match in a saga's step returns the saga. If only its steps match, the saga may be on several pages.
func (a *Admin) Search(ctx context.Context, f Filter) (Page[Request], error) {
	f.Name, f.Contains = "", strings.TrimSpace(f.Contains)
	f.parts = true
	if f.Contains == "" {
		return Page[Request]{}, invalid("a search requires some text, such as an address or a key")
	}
	p, err := newPager[Request](f)
	if err != nil {
		return Page[Request]{}, err
	}
	ctx, cancel := a.bound(ctx)
	defer cancel()

	// Only the order by primary key includes every record, and stays the same when a record changes its
	// stage. That order is random, so the first page adds the likely matches from later pages.
	if err := a.addRecords(ctx, p); err != nil {
		return Page[Request]{}, err
	}
	if f.After == "" {
		if err := a.addMessages(ctx, p); err != nil {
			return Page[Request]{}, err
		}
	}
	if f.After == "" && p.Next != "" {
		likely, err := a.likelyMatches(ctx, f)
		if err != nil {
			return Page[Request]{}, err
		}
		addAhead(p, likely)
	}

	p.Items, err = a.foldSteps(ctx, p.Items, func(root *engine.Record) bool {
		alone := p.another()
		a.offerRecord(alone, root)
		return len(alone.Items) > 0
	})
	if err != nil {
		return Page[Request]{}, err
	}
	slices.SortStableFunc(p.Items, func(a, b Request) int { return b.CreatedAt.Compare(a.CreatedAt) })
	return p.Page, nil
}

// addAhead adds matches to the first page of a search, although the scan would reach them only on a
// later page. It records their IDs in the cursor so that later pages omit them, because a job that is
// listed twice would seem to have run twice.
func addAhead(p *pager[Request], matches []Request) {
	for _, r := range matches {
		if len(p.shown) == defaultLimit { // the cursor must fit in a URL
			break
		}
		if !slices.ContainsFunc(p.Items, func(found Request) bool { return found.ID == r.ID }) {
			p.Items = append(p.Items, r)
			p.shown = append(p.shown, r.ID)
		}
	}
	p.continueAt(p.last) // encodes the cursor again, with the new p.shown
}

// addRecords scans the records in order of ID, from the page's cursor on, and adds the matches to the
// page. Tombstones and the records of other services count toward its limits.
func (a *Admin) addRecords(ctx context.Context, p *pager[Request]) error {
	after, read := p.last.ID, 0
	for range maxExamined / engine.ScanPage {
		batch, err := engine.Scan(ctx, a.service.DB, "", after)
		if err != nil {
			return err
		}
		for _, rec := range batch.Records {
			if !a.offerRecord(p, rec) {
				return nil
			}
		}
		if batch.Next == "" {
			return nil
		}
		after = batch.Next

		read += batch.Bytes
		if read > engine.ScanBytes {
			break
		}
	}
	p.continueAt(cursor{ID: after})
	return nil
}

// offerRecord adds rec to the page if it belongs to the service and matches the search, and reports
// whether the scan should go on. rec may be nil.
func (a *Admin) offerRecord(p *pager[Request], rec *engine.Record) bool {
	if !rec.OfService(a.service.Name) {
		return true
	}
	at := cursor{ID: string(rec.ID)}
	if slices.Contains(p.shown, rec.ID) {
		return p.pass(at) // the first page has shown it
	}

	// A job without a key stores only hashes of its callers. If the search text is one of those
	// callers, pass it on as text to search, so that the record matches.
	var callers []string
	if rec.CausedBy.Has(p.typed.name) {
		callers = append(callers, p.typed.name)
	}
	return offerRequest(p, a.requestOfOperation(rec), inputOf(rec), at, callers...)
}

// addMessages adds to the page the matches among the work that has no record, such as messages. Later
// pages do not continue this search, so if it is incomplete, the page is marked as Skipped.
func (a *Admin) addMessages(ctx context.Context, p *pager[Request]) error {
	messages := p.another()
	skipped, err := a.eachWork(ctx, nil, func(r Request, input []byte) bool {
		return offerRequest(messages, r, input, cursor{})
	})
	p.Items = append(p.Items, messages.Items...)
	if skipped || messages.Next != "" {
		p.skip()
	}
	return err
}

// likelyMatches searches for f.Contains among the records that an operator most often wants:
//   - the record whose ID is the search text,
//   - the records whose caller is the search text,
//   - the operations that finished most recently, and
//   - the operations at the front of each queue.
func (a *Admin) likelyMatches(ctx context.Context, f Filter) ([]Request, error) {
	// Each source gets a separate pager, so that one with many matches does not crowd out the others.
	exact, err := newPager[Request](f)
	if err != nil {
		return nil, err
	}
	rec, err := a.findTyped(ctx, f.Contains)
	if err != nil {
		return nil, err
	}
	a.offerRecord(exact, rec) // ignores a nil record

	ofCaller, err := engine.Scan(ctx, a.service.DB, f.Contains, "")
	if err != nil {
		return nil, err
	}
	for _, rec := range ofCaller.Records {
		if !a.offerRecord(exact, rec) {
			break
		}
	}

	finished := exact.another()
	if err := a.addFinished(ctx, finished, func(*engine.Record) bool { return true }); err != nil {
		return nil, err
	}
	found := slices.Concat(exact.Items, finished.Items)

	// Read the unfinished operations, and then the failures that await an operator.
	for _, failed := range []bool{false, true} {
		queued := exact.another()
		survey := engine.Survey{Service: a.service.Name, Failed: failed, NeedsInput: func(*engine.Record) bool { return true }}
		_, err := survey.Run(ctx, a.service.DB, func(rec *engine.Record, _ scheduler.Cursor) scheduler.Visit {
			if !a.offerRecord(queued, rec) {
				return scheduler.Stop
			}
			return scheduler.Passed
		})
		if err != nil {
			return nil, err
		}
		found = append(found, queued.Items...)
	}
	return found, nil
}
