package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"html/template"
	"io"
	"mime"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/retrytype"
)

// Config configures [Admin.Handler].
type Config struct {
	// Authorize is called for every request and returns the operator's name for the audit log.
	// Required. An error or an empty name results in 401, or in 403 if the error has
	// retrytype.CodeForbidden. Only POST requests change anything, so to give an operator
	// read-only access, reject those with CodeForbidden. To hide the forms that such an operator
	// cannot submit, a page also calls Authorize with a copy of its request whose method is POST
	// and whose body is empty. So put logging and rate limits in middleware, not in Authorize.
	//
	// Decide by operator and method, never by path: a page has many paths, such as "refund",
	// "refund.json" and "x/refund". Finer checks belong in Extension.Run.
	Authorize func(*http.Request) (actor string, err error)

	// Challenge is the WWW-Authenticate header of a 401. With `Basic realm="admin"`, browsers prompt
	// for a password. Optional.
	Challenge string

	// Extensions are the application's own pages. Optional.
	Extensions []Extension

	// Home is the name of the extension on which the console opens, and which comes first in the menu.
	// By default the console opens on the overview.
	Home string

	// Advise returns what to do about a conflict, each time that it is shown. Advice that is stored in
	// the conflict's detail would remain after an operator has followed it. The zero Advice selects a
	// general sentence. Optional.
	Advise func(ctx context.Context, c Conflict) (Advice, error)
}

// Handler returns the console and its JSON API. Mount it on any pattern that ends in a slash;
// http.StripPrefix is not needed. It returns an error if config.Authorize is nil or an extension
// is invalid.
//
// Each page is also available as JSON. Errors are problem details (RFC 9457). An unknown parameter,
// state or name is an error. Each list also takes after and limit; see [Filter].
//
//	GET  overview.json                                  (also queues)
//	GET  work.json?state=&name=&caller=&contains=     (state is a stage of Admin.Work, or empty for all)
//	GET  work.json?state=sagas&status=                  (returns a Page of Saga; same filters)
//	GET  search.json?contains=&after=                   (everything that contains a text)
//	GET  search.json?key=&caller=&endpoint=&after=      (as Admin.Find)
//	GET  request.json?id=                               (also action)
//	GET  actions.json?name=&caller=&contains=&status=   (also conflicts and dead-letters, without status)
//	POST actions.json                                   (a Command; returns a Page of Action)
//
// Cross-origin POST requests are rejected, and an Access-Control-Allow-Origin header from earlier
// middleware is removed, so cookies and Basic authentication are safe to use.
func (a *Admin) Handler(config Config) (http.Handler, error) {
	if config.Authorize == nil {
		return nil, invalid("admin: Config.Authorize is required, because the console shows and changes stored requests")
	}
	pages, err := parsePages(config.Extensions)
	if err != nil {
		return nil, err
	}
	h := &handler{admin: a, config: config, pages: pages}
	if home := h.extension(config.Home); home.Name != config.Home || home.Detail {
		return nil, invalid("admin: Config.Home %q must name an extension without Detail", config.Home)
	}
	return h, a.watchActivity()
}

type handler struct {
	admin   *Admin
	config  Config
	pages   *template.Template
	origins http.CrossOriginProtection
}

const contentSecurityPolicy = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; " +
	"connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// textField is the name that the forms give the parameter "contains". A field with that name would hide
// its form's DOM method, which accessibility checkers call.
const textField = "text"

// ServeHTTP authorizes a request, and routes it by the last segment of its path to an action, an
// asset or a page. A page whose name ends in ".json" is the API's form of that page.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Referrer-Policy", "same-origin")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Del("Access-Control-Allow-Origin") // set by the application's CORS middleware

	// Only the last segment is routed and all links are relative, so the mount point does not matter.
	_, file := path.Split(r.URL.Path)
	name, api := strings.CutSuffix(file, ".json")
	name = cmp.Or(name, h.config.Home, "overview")
	query, queryErr := url.ParseQuery(r.URL.RawQuery)
	v := &view{handler: h, request: r, api: api, Page: name, Query: query, shownAt: h.admin.now()}
	r.Body = http.MaxBytesReader(nil, r.Body, maxBody)

	var err error
	v.Actor, err = h.authorize(r)
	if err != nil {
		v.deny(w, err)
		return
	}

	extension := h.extension(name)
	switch {
	case queryErr != nil: // without its malformed filter, a list would select every item
		err = invalid("the query is malformed; write a semicolon as %%3B, and a percent sign as %%25")
	case r.Method == http.MethodPost && name == "actions":
		v.Data, err = h.submit(r, v.Actor, api)
	case r.Method == http.MethodPost && extension.Run != nil:
		v.Data, err = h.run(r, extension, v.Actor, api)
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		err = notFound("endpoint not found; this path requires GET")
	case assetTypes[file] != "":
		serveAsset(w, file)
		return
	case file == "action.json":
		v.Data, err = h.admin.Action(r.Context(), v.Query.Get("id"))
	case !api && query.Has(textField) && slices.Contains(parameters[name], "contains"):
		query["contains"] = query[textField]
		query.Del(textField)
		redirect(w, file+"?"+query.Encode())
		return
	case api:
		v.Data, err = v.load(r.Context(), v.Query)
	default:
		err = v.loadPage(r.Context())
	}
	v.respond(w, err)
}

// respond sends the page, or err if that is not nil.
func (v *view) respond(w http.ResponseWriter, err error) {
	posted := v.request.Method == http.MethodPost
	result, redirects := v.Data.(interface{ Location() string })

	switch {
	case err != nil:
		v.reject(w, err)

	case v.api:
		writeJSON(w, v.Data)

	case posted && v.Page == "actions":
		v.showActions(w, v.Data.(Page[Action]).Items)

	case posted && redirects && result.Location() != "":
		redirect(w, result.Location())

	default:
		v.render(w, http.StatusOK)
	}
}

// showActions responds to a form that has submitted actions. The audit log shows several with their totals.
// The result of a single action is shown on the form's page, if that still has something to show.
func (v *view) showActions(w http.ResponseWriter, actions []Action) {
	if len(actions) > 1 {
		redirect(w, link("actions", "command", control.CommandOf(actions[0].ID)))
		return
	}
	page, query, known := v.origin()
	if !known {
		redirect(w, "actions")
		return
	}

	action := actions[0]
	if action.Status == Failed {
		v.reject(w, invalid("%s", action.Detail))
		return
	}

	// Work without a record, such as a message, is gone once it has been handled.
	mayBeGone := strings.Contains(query.Get("id"), "/")
	if mayBeGone || !slices.Contains(parameters[page], "action") {
		redirect(w, "actions")
		return
	}
	redirect(w, link(page, "id", query.Get("id"), "action", action.ID))
}

// redirect leaves the location relative. http.Redirect would make it absolute, which is wrong behind
// http.StripPrefix.
func redirect(w http.ResponseWriter, location string) {
	w.Header().Set("Location", location)
	w.WriteHeader(http.StatusSeeOther)
}

// authorize returns the operator's name. Its error has CodeForbidden for a cross-origin request, or
// if Config.Authorize returned that code. Any other error, or an empty name, becomes
// CodeUnauthorized.
func (h *handler) authorize(r *http.Request) (string, error) {
	if err := h.origins.Check(r); err != nil {
		const message = "cross-origin requests are not allowed; " +
			"if the console is behind a proxy, use HTTPS or forward the Host header with its port"
		return "", retrytype.Reject(retrytype.CodeForbidden, message, err)
	}

	actor, err := h.config.Authorize(r)
	if retrytype.CodeOf(err) != retrytype.CodeForbidden && (err != nil || actor == "") {
		err = retrytype.Reject(retrytype.CodeUnauthorized, "sign in as an operator", err)
	}
	return actor, err
}

const maxBody = 1 << 20

func (h *handler) submit(r *http.Request, actor string, api bool) (Page[Action], error) {
	command, err := readCommand(r, api)
	if err != nil {
		return Page[Action]{}, invalid("invalid command: %v", err)
	}

	command.Actor = actor
	if shown := r.PostForm.Get("shown"); shown != "" {
		if err := h.admin.checkUnchanged(r.Context(), command, shown); err != nil {
			return Page[Action]{}, err
		}
	}

	actions, err := h.admin.Submit(r.Context(), command)
	return Page[Action]{Items: actions}, err
}

// readCommand reads a Command from JSON or from a form. One form can have several submit buttons,
// such as Retry and Resolve, so its fields that do not apply to the chosen action are ignored.
func readCommand(r *http.Request, api bool) (c Command, err error) {
	if api {
		err = readJSON(r, &c)
		return c, err
	}

	form, err := readForm(r)
	c = Command{Kind: Kind(form.Get("kind")), Targets: form["target"], Reason: form.Get("reason")}
	// A button for all items of a list sends its kind in "all", and its targets in "all-KIND".
	if kind := form.Get("all"); kind != "" {
		c.Kind, c.Targets = Kind(kind), form["all-"+kind]
	}
	if c.Kind == CallAgain || c.Kind == Resolve || c.Kind == Redrive {
		c.Force = form.Get("force") == "true"
	}
	if c.Kind == Retry {
		c.Force = form.Get("early") == "true"
	}
	if c.Kind == CallAgain {
		c.Duplicates, _ = strconv.Atoi(form.Get("duplicates")) // without a number, none is accepted
	}
	if c.Kind == Resolve {
		c.Outcome = retrytype.State(form.Get("outcome"))
	}
	if c.Outcome == retrytype.StateSucceeded {
		c.Reply = json.RawMessage(form.Get("reply"))
	}
	return c, err
}

func readJSON(r *http.Request, into any) error {
	if mediaType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); mediaType != "application/json" {
		return invalid("Content-Type must be application/json")
	}

	body, err := io.ReadAll(r.Body)
	if err != nil {
		return err
	}
	return codec.DecodeStrict(body, into)
}

func readForm(r *http.Request) (url.Values, error) {
	// Browsers that send neither header cannot be protected from forged forms.
	if r.Header.Get("Sec-Fetch-Site") == "" && r.Header.Get("Origin") == "" {
		return nil, invalid("form submissions require an Origin header; scripts should POST JSON to the .json path")
	}

	if err := r.ParseForm(); err != nil {
		return nil, invalid("the form is malformed, or larger than 1 MiB")
	}
	return r.PostForm, nil
}

func writeJSON(w http.ResponseWriter, body any) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(body) // fails only if the client has disconnected
}
