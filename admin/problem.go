package admin

// An operator gets an error as a page that keeps what was typed. A JSON client gets problem details.

import (
	"errors"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/retrytype"
)

// FieldError rejects one field of a form. An [Extension] returns it from Load or Run, and its template
// shows the message beside that field. It has retrytype.CodeInvalid.
type FieldError struct {
	Field   string // the field's name in the form
	Message string
}

// Error returns the message.
func (e *FieldError) Error() string { return e.Message }

// Unwrap returns an error with retrytype.CodeInvalid.
func (e *FieldError) Unwrap() error { return invalid("%s", e.Message) }

// problem is an error as a page shows it.
type problem struct {
	Heading, Message string
	Forbidden        bool // the page will not show the form
	field            *FieldError
}

// denial is the page for a visitor who may see nothing of the service.
type denial struct {
	Message     string
	TypedFields map[string]string // of a form whose operator's sign-in has expired
}

// deny responds to a request that Config.Authorize has rejected.
func (v *view) deny(w http.ResponseWriter, err error) {
	if v.config.Challenge != "" {
		w.Header().Set("WWW-Authenticate", v.config.Challenge)
	}

	// An operator who may only read gets the form's page back. A forged form gets nothing.
	r := v.request
	forbiddenForm := r.Method == http.MethodPost && !v.api && retrytype.CodeOf(err) == retrytype.CodeForbidden
	sameOrigin := v.origins.Check(r) == nil
	if forbiddenForm && sameOrigin {
		if actor, readErr := v.authorizeAs(http.MethodGet); readErr == nil {
			v.Actor = actor
			v.reject(w, err)
			return
		}
	}

	details := idempotency.ProblemOf(err)
	if v.api || !strings.Contains(r.Header.Get("Accept"), "text/html") {
		details.Write(w)
		return
	}

	page := denial{Message: sentence(details.Detail)}
	if sameOrigin {
		page.Message += " Sign in with an account that has access, or ask the service's owner for one."
		_ = r.ParseForm() // a malformed form has no values to keep
		v.form = r.PostForm
		page.TypedFields = v.TypedFields()
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(details.Status)
	_ = v.pages.ExecuteTemplate(w, "denied", page) // fails only if the client has disconnected
}

// authorizeAs calls Config.Authorize as if the same operator had used another method.
func (v *view) authorizeAs(method string) (string, error) {
	r := v.request.Clone(v.request.Context())
	r.Method, r.Body = method, http.NoBody

	actor, err := v.config.Authorize(r)
	if err == nil && actor == "" {
		return "", errors.New("the operator has no name")
	}
	return actor, err
}

// MayChange reports whether the operator may submit forms. Only CodeForbidden hides them: any other
// error may be temporary, or come from a check that only the real request can pass.
func (v *view) MayChange() bool {
	if v.mayChange == nil {
		_, err := v.authorizeAs(http.MethodPost)
		v.mayChange = new(retrytype.CodeOf(err) != retrytype.CodeForbidden)
	}
	return *v.mayChange
}

// reject responds with an error. If it can, it shows the error on the page that has caused it.
func (v *view) reject(w http.ResponseWriter, err error) {
	details := idempotency.ProblemOf(err)
	if details.Status >= http.StatusInternalServerError {
		v.admin.service.Logger.Error("admin request failed", "page", v.Page, "error", err)
		details.Detail = clip.Error(err) // operators may see the cause, as they do in stored errors
	}
	if v.api {
		details.Write(w)
		return
	}

	posted := v.request.Method == http.MethodPost
	v.Problem = &problem{Heading: headingOf(details.Status, posted), Message: sentence(details.Detail)}
	v.Problem.field, _ = errors.AsType[*FieldError](err)
	if details.Status == http.StatusForbidden {
		v.Problem.Forbidden = true
		v.Problem.Message += " Ask an operator who has that permission."
	}

	// The console's own lists can show their filter without any data.
	hasFilter := slices.Contains(parameters[v.Page], "contains")
	keepsPage := retrytype.CodeOf(err) == retrytype.CodeInvalid && (hasFilter || !isNil(v.Data))
	if posted {
		keepsPage = v.returnToForm()
	}
	if !keepsPage {
		v.Page = "error"
	}
	v.render(w, details.Status)
}

func headingOf(status int, posted bool) string {
	switch {
	case status == http.StatusForbidden:
		return "You may not do this."
	case posted && status >= http.StatusInternalServerError:
		return "An error occurred. Check the result before you try again."
	case posted:
		return "This was not accepted."
	case status == http.StatusNotFound:
		return "Not found."
	case status >= http.StatusInternalServerError:
		return "The page could not be loaded."
	}
	return "Check what you entered."
}

// returnToForm loads the page that the rejected form came from, and reports whether that has worked.
func (v *view) returnToForm() bool {
	_ = v.request.ParseForm() // a malformed form has no values to keep
	v.form = v.request.PostForm

	if page, query, ok := v.origin(); ok && v.Page == "actions" {
		// The operator has been authorized only to write.
		if _, err := v.authorizeAs(http.MethodGet); err != nil {
			return false
		}
		v.Page, v.Query = page, query
	}
	if err := v.loadPage(v.request.Context()); err != nil {
		return false
	}
	v.Address = v.Here()
	return true
}

// origin returns the page whose form has submitted an action.
func (v *view) origin() (page string, _ url.Values, ok bool) {
	page, rawQuery, _ := strings.Cut(v.request.PostForm.Get("from"), "?")
	query, err := url.ParseQuery(rawQuery)
	return page, query, err == nil && extensionName.MatchString(page)
}

// Typed returns the value of a field in the rejected form, or else in the URL. The URL cannot supply a
// reason, so that a link cannot put words into the audit log.
func (v *view) Typed(field string) string {
	if v.form.Has(field) || field == "reason" {
		return v.form.Get(field)
	}
	return v.Query.Get(field)
}

// ReasonFor returns the reason in the rejected form, if that was the form for one of kinds. Another form
// on the page must not get it, because that one may affect far more.
func (v *view) ReasonFor(kinds ...Kind) string {
	if !slices.Contains(kinds, Kind(v.form.Get("kind"))) {
		return ""
	}
	return v.form.Get("reason")
}

// TypedFields returns the values of the rejected form, for an error page that cannot show that form.
func (v *view) TypedFields() map[string]string {
	fields := map[string]string{}
	for name := range v.form { // order: irrelevant to a map
		internal := name == "shown" || name == "from" || strings.HasPrefix(name, "all")
		if value := v.form.Get(name); value != "" && !internal {
			fields[name] = value
		}
	}
	return fields
}

// FieldError returns the message with which a field was rejected, or "".
func (v *view) FieldError(field string) string {
	if v.Problem == nil || v.Problem.field == nil || v.Problem.field.Field != field {
		return ""
	}
	return sentence(v.Problem.field.Message)
}

// isNil reports whether data is nil or a nil pointer, which a template cannot use.
func isNil(data any) bool {
	value := reflect.ValueOf(data)
	return data == nil || value.Kind() == reflect.Pointer && value.IsNil()
}

// errorPrefix begins some of the library's errors. It tells the console's reader nothing.
const errorPrefix = "retryproof: "

// sentence gives the text of an error a period and, unless it begins with an ID or a name, a capital letter.
func sentence(text string) string {
	text = strings.TrimPrefix(text, errorPrefix)
	if text == "" {
		return ""
	}
	text = strings.TrimSuffix(text, ".") + "."

	word, _, _ := strings.Cut(text, " ")
	if strings.ContainsAny(strings.TrimRight(word, ".:"), "_/.:@0123456789") {
		return text
	}
	first, size := utf8.DecodeRuneInString(text)
	return string(unicode.ToUpper(first)) + text[size:]
}
