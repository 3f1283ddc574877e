// Package cli is what the commands share: where they write, how they refuse what was typed, how they listen and loop.
package cli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync"
	"text/tabwriter"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/worker"
)

// Output is where a command writes.
type Output struct {
	Stdout, Stderr io.Writer
}

// JSON prints a value on one line.
func (o Output) JSON(v any) error {
	e := json.NewEncoder(o.Stdout)
	e.SetEscapeHTML(false)
	return e.Encode(v)
}

// FormatFlag is --format.
type FormatFlag struct {
	Format string `help:"text or json." enum:"text,json" default:"text"`
}

// Table aligns columns, and prints them on Flush.
type Table struct{ *tabwriter.Writer }

// NewTable begins a table.
func NewTable(w io.Writer) Table { return Table{tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)} }

// Row adds a line. The cells may hold what others have written.
func (t Table) Row(cells ...any) { fmt.Fprintln(t, clip.Row(cells...)) }

// MisuseError is an error in what the user typed; it ends with exit code 2.
type MisuseError struct{ error }

// Misuse makes a MisuseError of an error that is not nil.
func Misuse(err error) error { return MisuseError{err} }

// Misusef formats a MisuseError.
func Misusef(format string, args ...any) error { return Misuse(fmt.Errorf(format, args...)) }

// flagOf names the flags of serve that set fields of the packages' configurations.
var flagOf = map[string]string{
	"ResponseTTL": "--answer-ttl", "Deadline": "--deadline", "Margin": "--margin", "MaxWait": "--max-wait",
	"TrustedProxies": "--trusted-proxies", "Headers": "--stamp-header",
}

var (
	fieldNames = regexp.MustCompile(`\b(ResponseTTL|Deadline|Margin|MaxWait|TrustedProxies|Headers)\b`)
	packages   = regexp.MustCompile(`(?m)^(payments|effect|deadline): `)
)

// InFlags says a configuration's error with the flags' names for the fields', and
// without the packages' names.
func InFlags(err error) error {
	text := packages.ReplaceAllString(err.Error(), "")
	return errors.New(fieldNames.ReplaceAllStringFunc(text, func(field string) string { return flagOf[field] }))
}

// WebURL reads the http or https URL of a flag.
func WebURL(flag, raw string) (*url.URL, error) {
	u, err := url.Parse(raw)
	switch {
	case err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http":
		return nil, Misusef("--%s %q is not an http or https URL", flag, Redacted(raw))
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return nil, Misusef("--%s %q: the URL must have no user, query or fragment", flag, Redacted(raw))
	}
	return u, nil
}

// Redacted keeps a password in a mistyped URL off the screen.
func Redacted(url string) string {
	if at := strings.LastIndexByte(url, '@'); at >= 0 {
		return "…" + url[at:]
	}
	return url
}

// Loopback reports whether a host is this machine.
func Loopback(host string) bool {
	ip := net.ParseIP(strings.Trim(host, "[]"))
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

// Listen opens the address of a flag.
func Listen(flag, address string) (net.Listener, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("--%s %s: %w (is another one running? choose another port)", flag, address, err)
	}
	return listener, nil
}

// Background runs loops until stop is called, which waits for their end.
func Background(ctx context.Context, config worker.Config, loops ...worker.Loop) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { worker.Run(ctx, config, loops...) })
	return func() {
		cancel()
		running.Wait()
	}
}

// Refuse answers a request with a problem document.
func Refuse(w http.ResponseWriter, code retryproof.Code, why string) {
	idempotency.ProblemOf(retryproof.Reject(code, why, nil)).Write(w)
}
