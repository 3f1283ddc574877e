package admin

import (
	"bytes"
	"cmp"
	"embed"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/scheduler"
)

//go:embed console
var files embed.FS

var assetTypes = map[string]string{
	"console.css": "text/css; charset=utf-8",
	"console.js":  "text/javascript; charset=utf-8",
	"icon.svg":    "image/svg+xml",
}

func serveAsset(w http.ResponseWriter, name string) {
	data, _ := files.ReadFile("console/" + name) // embedded
	w.Header().Set("Content-Type", assetTypes[name])
	_, _ = w.Write(data) //nolint:gosec // an embedded file, not user input
}

// view is the data that the HTML template of one console page receives.
type view struct {
	*handler
	request *http.Request
	api     bool // the request is for JSON

	Page  string
	Actor string
	Query url.Values
	Data  any

	Sections []section // the extensions' part of the search or the overview

	// These are set after an error. Address is the URL of the page that a rejected form came from.
	Problem *problem
	Address string
	form    url.Values

	permitted map[string]bool // the results of [view.May]

	// Buttons apply to the first Matches items of the list.
	Buttons     []button
	Matches     int
	MoreMatches bool

	// MixedOperations is set instead of the button for CallAgain if the operator must choose one of them.
	MixedOperations []string

	LossProven bool // on the page "held": NothingLost would fail
	Reloaded   bool // on that page: the tables were restored, copied or moved

	shownAt time.Time // before the page's data was read
}

func (v *view) render(w http.ResponseWriter, status int) {
	var page bytes.Buffer
	if err := v.pages.ExecuteTemplate(&page, v.Page+".html", v); err != nil {
		v.admin.service.Logger.Error("cannot render an admin page", "page", v.Page, "error", err)
		http.Error(w, "cannot render the page; see the service's log", http.StatusInternalServerError)
		return
	}

	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = page.WriteTo(w)
}

var titles = map[string]string{
	"overview":     "Overview",
	"search":       "Search",
	"queues":       "Queues",
	"scheduled":    "Scheduled",
	"waiting":      "Waiting",
	"running":      "Running",
	"retrying":     "Retrying",
	"unknown":      "Unknown outcomes",
	"held":         "Held",
	"failed":       "Failed",
	"finished":     "Finished",
	"sagas":        "Sagas",
	"conflicts":    "Conflicts",
	"dead-letters": "Dead letters",
	"find":         "Look up",
	"actions":      "Audit log",
	"request":      "Details",
	"error":        "Error",
}

// KindOf returns the word for what a queue holds, such as "job" or "operation". A job is stored as an
// operation, so the result is "job" only if this process defines that job.
func (v *view) KindOf(q *control.Queue) string {
	op := v.admin.service.Operation(q.Name)
	if q.Kind == operationKind && op != nil && op.Job {
		return "job"
	}
	return v.Words(q.Kind)
}

// UnreadableError returns the text with which a search finds the work that has Request.Unreadable.
func (*view) UnreadableError() string { return engine.ErrUnreadable.Error() }

// Timeline returns the history of r, with an entry of the kind "ended" if r has ended.
func (*view) Timeline(r Request) []Evidence {
	if r.FinishedAt.IsZero() {
		return r.Evidence
	}
	timeline := append(slices.Clone(r.Evidence), Evidence{Kind: "ended", At: r.FinishedAt})
	slices.SortStableFunc(timeline, func(a, b Evidence) int { return a.At.Compare(b.At) })
	return timeline
}

// Short fits stored text into a cell of a table.
func (*view) Short(text string) string { return shorten(text, maxSummary) }

// ListsWork reports whether the page is a list of [Admin.Work].
func (v *view) ListsWork() bool {
	return v.Page == "finished" || slices.Contains(control.Stages, scheduler.State(v.Page))
}

// OverviewStages returns the columns of the overview's table.
func (*view) OverviewStages() []scheduler.State {
	return []scheduler.State{scheduler.Waiting, scheduler.Retrying, engine.StageFailed}
}

func (*view) Stages() []scheduler.State { return control.Stages }

// Words turns an identifier, such as "dead_lettered" or "operation/top-up", into words.
func (*view) Words(id string) string {
	kind, name, _ := strings.Cut(id, "/")
	name, _ = url.PathUnescape(name) // control.QueueID has escaped it
	return strings.TrimSpace(strings.ReplaceAll(kind, "_", " ") + " " + name)
}

// HasHeading reports whether the page writes its own heading.
func (v *view) HasHeading() bool { return v.Page == "request" || v.extension(v.Page).Detail }

// Here returns the relative URL of the page.
func (v *view) Here() string { return strings.TrimSuffix(v.Page+"?"+v.Query.Encode(), "?") }

func (v *view) Extensions() []Extension { return v.config.Extensions }

func (v *view) Title(page string) string { return cmp.Or(titles[page], v.extension(page).Title) }

func (v *view) Service() string { return v.admin.service.Name }

// Detached reports whether the console runs outside the service's process, where it cannot observe
// the service's requests for the activity charts.
func (v *view) Detached() bool { return v.admin.service.Detached }

func (*view) Sum(a, b int64) int64 { return a + b }

// After returns the relative URL of the list page that follows cursor, keeping the current filters.
func (v *view) After(cursor string) string {
	query := maps.Clone(v.Query)
	query.Set("after", cursor)
	return v.Page + "?" + query.Encode()
}

// ReplyFields lists the field names of an operation's reply, for the form in which an operator enters
// that reply. It returns "" if this process does not know them. The form has no example values, because
// a value that the operator forgot to replace would be committed as the provider's.
func (v *view) ReplyFields(operation string) string {
	if op := v.admin.service.Operation(operation); op != nil {
		return strings.Join(op.ReplyFields(), ", ")
	}
	return ""
}

// Indent returns text indented if it is JSON, and unchanged otherwise. It also returns JSON unchanged
// if indenting would make it more than eight times as long.
func (*view) Indent(text string) string {
	var out bytes.Buffer
	if json.Indent(&out, []byte(text), "", "  ") != nil || out.Len() > 8*len(text) { // deep nesting
		return text
	}
	return out.String()
}

type moment struct{ Exact, Clock, Relative string }

// When formats t as an RFC 3339 timestamp, as a date and time, and relative to now, such as "5 min ago".
func (v *view) When(t time.Time) moment {
	const day = 24 * time.Hour

	age := v.admin.now().Sub(t)
	unit, name := time.Second, "s"
	switch d := age.Abs(); {
	case d >= 2*day:
		unit, name = day, "days"
	case d >= 2*time.Hour:
		unit, name = time.Hour, "h"
	case d >= time.Minute:
		unit, name = time.Minute, "min"
	}

	format := "%d %s ago"
	if age < 0 {
		format = "in %d %s"
	}
	layout := "Jan 2, 15:04:05 UTC"
	if t.UTC().Year() != v.admin.now().UTC().Year() {
		layout = "Jan 2 2006, 15:04:05 UTC"
	}
	return moment{
		Exact:    t.UTC().Format(time.RFC3339),
		Clock:    t.UTC().Format(layout),
		Relative: fmt.Sprintf(format, age.Abs()/unit, name),
	}
}

type chart struct {
	Title, Unit string
	Peak        int64
	Bars        []bar
}

// bar is one minute's bar in a chart on the overview page. Top is the distance from the top of the
// chart, which is 100 units high.
type bar struct {
	Time       string
	Value, Top int64
}

func (o overview) Charts() []chart {
	return []chart{
		o.chart("Throughput", "per minute", func(m minute) int64 { return m.Handled }),
		o.chart("Duplicates stopped", "per minute", func(m minute) int64 { return m.Duplicates }),
		o.chart("Outbox lag", "seconds", func(m minute) int64 { return m.LagSeconds }),
	}
}

// chart returns a bar chart with one bar for each minute, scaled so that the largest value fills it.
func (o overview) chart(title, unit string, value func(minute) int64) chart {
	c := chart{Title: title, Unit: unit}
	for _, m := range o.Minutes {
		c.Peak = max(c.Peak, value(m))
	}

	scale := max(c.Peak, 1)
	for _, m := range o.Minutes {
		n := value(m)
		c.Bars = append(c.Bars, bar{Time: m.Start.Format("15:04 UTC"), Value: n, Top: 100 * (scale - n) / scale})
	}
	return c
}
