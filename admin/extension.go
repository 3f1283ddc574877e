package admin

import (
	"context"
	"html/template"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/control"
)

// Extension is an application's own page in the console. It shares the console's layout,
// authorization, protection from forged requests and audit log.
type Extension struct {
	// Name is the page's path, such as "invoices": lowercase letters and hyphens. Its data is served
	// at Name + ".json". It must differ from the names of all other pages.
	Name string

	// Title is the page's heading and the text of the links to it.
	Title string

	// Detail marks a page about the request in its id parameter. It is linked from the page of each
	// operation other than a job, and from its conflict, instead of from the menu. It writes its own
	// heading.
	Detail bool

	// Unlisted keeps a page out of the menu, such as a confirmation that another page leads to.
	Unlisted bool

	// Template is the html/template source of the page's content. .Data is the result of Load or Run,
	// and .Query holds the URL's parameters. {{template "time" $.When TIME}} and {{template "badge"
	// STATE}} format values, and {{template "link" ID}} links to a request. A form for Run needs
	// method="post" and, before its buttons, {{template "reason" $}}. Show it only
	// {{if $.MayChange}}. After an error, $.Typed FIELD is what the operator has entered, and
	// $.FieldError FIELD is the message of a [FieldError].
	Template string

	// Load returns the data for a GET request. It must change nothing. Its context ends after 30
	// seconds. If it returns both data and an error with retrytype.CodeInvalid, the page is shown with
	// that error. Optional.
	Load func(ctx context.Context, query url.Values) (any, error)

	// Run handles a POST request: a form, or a JSON object of strings. The field "reason" is required
	// and is not passed on. Before Run is called, the request is stored in the audit log as an
	// [Action] of kind Name, which is [Unconfirmed] until Run returns. If a form is rejected, Load is
	// called with the URL's parameters, and the page is shown again with the error. If the result has a
	// method Location() string, an accepted form is redirected to that relative URL. Optional.
	//
	// Every operator who may POST can call Run. To restrict it further, check actor in Run, and return an
	// error with retrytype.CodeInvalid.
	//
	// The audit log stores every field. Its page links the field "id" to the page with Detail, and leaves
	// out "key" and "shown", which are for an idempotency key and for the state that the form showed.
	// It marks an entry that repeats another on the same page, with the same key.
	Run func(ctx context.Context, actor string, input url.Values) (any, error)

	// Requests marks a Run that only requests work, such as a refund, which can still fail after Run has
	// returned. The audit log then shows an accepted form as requested, and links to the page with Detail.
	// It shows the form as [Failed] after any error with the outcome retrytype.NotDone.
	Requests bool

	// Search adds the application's own results to the console's search, under Title. Its context
	// ends after 10 seconds. An error is shown beside any items that it returns. Optional.
	Search func(ctx context.Context, text string) ([]Item, error)
}

// Item is a row that an [Extension] adds to the search. Only Title is required.
type Item struct {
	Title  string    `json:"title"`
	URL    string    `json:"url,omitempty"`    // relative to the console, such as "invoice?id=7"
	Status string    `json:"status,omitempty"` // a word or two, shown as a badge
	Tone   Tone      `json:"tone,omitempty"`   // the badge's color
	Detail string    `json:"detail,omitempty"`
	At     time.Time `json:"at,omitzero"`
}

// Tone selects the color of a status.
type Tone string

// The values of [Tone].
const (
	Neutral Tone = ""
	Good    Tone = "good"    // ended well
	Info    Tone = "info"    // in progress
	Warning Tone = "warning" // needs an operator
	Bad     Tone = "bad"     // has failed
)

// A section holds the items of one source, such as an extension, for the search or the overview.
type section struct {
	*view `json:"-"`

	Title string `json:"title"`
	Items []Item `json:"items"`
	Error string `json:"error,omitempty"`
}

// addSection appends the results of list for text to sections, unless there are none. An error becomes
// part of the section, because one source's failure must not hide the rest of the page.
func (v *view) addSection(
	ctx context.Context, sections []section, title, text string, list func(context.Context, string) ([]Item, error),
) []section {
	ctx, cancel := v.admin.service.Clock.WithTimeout(ctx, 10*time.Second)
	defer cancel()

	items, err := list(ctx, text)
	if len(items) == 0 && err == nil {
		return sections
	}
	s := section{view: v, Title: title, Items: items}
	if err != nil {
		s.Error = clip.Error(err)
	}
	return append(sections, s)
}

var extensionName = regexp.MustCompile(`^[a-z][a-z-]*$`)

// parsePages returns the templates of the console's own pages and of the extensions. They escape
// every value. To keep stored data from injecting markup, no code in this package may convert a
// value to template.HTML.
func parsePages(extensions []Extension) (*template.Template, error) {
	pages := template.New("").Funcs(template.FuncMap{"label": label, "link": link, "resultOf": resultOf})
	pages = template.Must(pages.ParseFS(files, "console/*.html"))
	for _, e := range extensions {
		if !extensionName.MatchString(e.Name) || e.Name == "action" || pages.Lookup(e.Name+".html") != nil {
			return nil, invalid("admin: Extension.Name %q is invalid or already in use", e.Name)
		}

		source := `{{template "top" .}}` + e.Template + `{{template "bottom"}}`
		if _, err := pages.New(e.Name + ".html").Parse(source); err != nil {
			return nil, invalid("admin: Extension.Template: %v", err)
		}
	}
	return pages, nil
}

// extension returns the extension with the given name, or the zero value.
func (h *handler) extension(name string) Extension {
	for _, e := range h.config.Extensions {
		if e.Name == name {
			return e
		}
	}
	return Extension{}
}

// run handles a POST request to an extension.
func (h *handler) run(r *http.Request, e Extension, actor string, api bool) (result any, err error) {
	input, err := readInput(r, api)
	if err != nil {
		return nil, invalid("invalid request: %v", err)
	}
	input = maps.Clone(input) // a rejected form is shown again with its reason
	reason := input.Get("reason")
	input.Del("reason")

	entry := AuditEntry{Kind: e.Name, Target: input.Encode(), Actor: actor, Reason: reason}
	err = h.admin.audit(r.Context(), entry, e.Requests, func() (err error) {
		result, err = e.Run(r.Context(), actor, input)
		return err
	})
	return result, err
}

// auditedForm is an extension's form as the audit log's page shows it.
type auditedForm struct {
	Fields  string // names and values, such as "item tea, count 3"
	ID, URL string // the field "id", and its page if an extension has Detail
}

// FormOf returns the form that a has recorded, or nil if a is not an extension's form.
func (v *view) FormOf(a Action) *auditedForm {
	if v.extension(string(a.Kind)).Run == nil || !strings.Contains(a.Target, "=") {
		return nil
	}
	input, err := url.ParseQuery(a.Target)
	if err != nil {
		return nil
	}

	var fields []string
	for _, name := range slices.Sorted(maps.Keys(input)) {
		if name != "id" && name != "key" && name != "shown" && input.Get(name) != "" {
			fields = append(fields, name+" "+strings.Join(input[name], " "))
		}
	}

	// Decoding has exposed any invisible characters, with which a value could disguise the entry.
	form := &auditedForm{Fields: visible(strings.Join(fields, ", ")), ID: visible(input.Get("id"))}
	i := slices.IndexFunc(v.config.Extensions, func(e Extension) bool { return e.Detail })
	if i >= 0 && form.ID != "" {
		form.URL = link(v.config.Extensions[i].Name, "id", form.ID)
	}
	return form
}

// Requested reports whether a is an accepted form of an extension with Requests.
func (v *view) Requested(a Action) bool {
	return a.Status == Done && v.extension(string(a.Kind)).Requests
}

// Resubmitted reports whether actions[i] repeats the accepted form of an older entry in actions, with the
// same idempotency key. Without that mark, a reload of one refund would read as two refunds.
func (v *view) Resubmitted(actions []Action, i int) bool {
	a := actions[i]
	if a.Status != Done || v.FormOf(a) == nil {
		return false
	}
	input, err := url.ParseQuery(a.Target)
	if err != nil || input.Get("key") == "" {
		return false
	}

	return slices.ContainsFunc(actions[i+1:], func(older Action) bool {
		sameForm := older.Kind == a.Kind && older.Actor == a.Actor && older.Target == a.Target
		return sameForm && older.Status == Done
	})
}

// visible escapes the characters of text that are not printable.
func visible(text string) string {
	quoted := strconv.Quote(text)
	return quoted[1 : len(quoted)-1]
}

// AuditEntry describes a change for [Admin.Audit].
type AuditEntry struct {
	Kind   string // lowercase letters and hyphens, such as "refund"
	Target string // what is changed, such as the ID of a request
	Actor  string // the operator's name; required
	Reason string // required
}

// Audit stores entry in the audit log, then calls run and returns its error. Use it for a change that
// an operator makes outside the console. If the entry cannot be stored, run is not called.
//
// The [Action] is [Unconfirmed] until run returns. It stays so after an error, which may follow partial
// work, unless the error has retrytype.CodeInvalid.
func (a *Admin) Audit(ctx context.Context, entry AuditEntry, run func() error) error {
	return a.audit(ctx, entry, false, run)
}

// audit implements [Admin.Audit]. requests is as in [Extension].
func (a *Admin) audit(ctx context.Context, entry AuditEntry, requests bool, run func() error) error {
	if !extensionName.MatchString(entry.Kind) {
		return invalid("admin: AuditEntry.Kind %q must be lowercase letters and hyphens", entry.Kind)
	}
	if len(entry.Target) > maxTarget {
		return invalid("the request's fields exceed %d bytes", maxTarget)
	}
	if err := control.CheckAudit(entry.Actor, entry.Reason); err != nil {
		return err
	}

	row := &control.Action{Kind: entry.Kind, Target: entry.Target, Actor: entry.Actor, Reason: entry.Reason}
	if requests {
		row.OneStep = true
		row.Detail = "the request was accepted, which does not mean that it has succeeded"
	}
	return a.service.Audit(ctx, row, run)
}

// readInput returns the fields of a POST request to an extension: a JSON object of strings if api is
// set, and otherwise a form.
func readInput(r *http.Request, api bool) (url.Values, error) {
	if !api {
		return readForm(r)
	}

	var fields map[string]string
	err := readJSON(r, &fields)

	input := url.Values{}
	for name, value := range fields { // order: irrelevant to a map
		input.Set(name, value)
	}
	return input, err
}
