package main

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
	"github.com/retryproof/retryproof/worker"
)

// output is where a command writes.
type output struct {
	stdout, stderr io.Writer
}

// JSON prints a value on one line.
func (o output) JSON(v any) error {
	e := json.NewEncoder(o.stdout)
	e.SetEscapeHTML(false)
	return e.Encode(v)
}

// formatFlag is --format.
type formatFlag struct {
	Format string `help:"text or json." enum:"text,json" default:"text"`
}

// table aligns columns, and prints them on Flush.
type table struct{ *tabwriter.Writer }

// newTable begins a table.
func newTable(w io.Writer) table { return table{tabwriter.NewWriter(w, 0, 4, 2, ' ', 0)} }

// Row adds a line. The cells may hold what others have written.
func (t table) Row(cells ...any) { fmt.Fprintln(t, clip.Row(cells...)) }

// misuseError is an error in what the user typed; it ends with exit code 2.
type misuseError struct{ error }

// misuse makes a MisuseError of an error that is not nil.
func misuse(err error) error { return misuseError{err} }

// misusef formats a MisuseError.
func misusef(format string, args ...any) error { return misuse(fmt.Errorf(format, args...)) }

// flagOf names the flags of serve that set fields of the packages' configurations.
var flagOf = map[string]string{
	"ResponseTTL": "--answer-ttl", "Deadline": "--deadline", "Margin": "--margin", "MaxWait": "--max-wait",
	"TrustedProxies": "--trusted-proxies", "Headers": "--stamp-header",
}

var (
	fieldNames = regexp.MustCompile(`\b(ResponseTTL|Deadline|Margin|MaxWait|TrustedProxies|Headers)\b`)
	packages   = regexp.MustCompile(`(?m)^(payments|effect|deadline): `)
)

// inFlags says a configuration's error with the flags' names for the fields', and
// without the packages' names.
func inFlags(err error) error {
	text := packages.ReplaceAllString(err.Error(), "")
	return errors.New(fieldNames.ReplaceAllStringFunc(text, func(field string) string { return flagOf[field] }))
}

// webURL reads the http or https URL of a flag.
func webURL(flag, raw string) (*url.URL, error) {
	u, err := url.Parse(raw)
	switch {
	case err != nil || u.Host == "" || u.Scheme != "https" && u.Scheme != "http":
		return nil, misusef("--%s %q is not an http or https URL", flag, redacted(raw))
	case u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return nil, misusef("--%s %q: the URL must have no user, query or fragment", flag, redacted(raw))
	}
	return u, nil
}

// redacted keeps a password in a mistyped URL off the screen.
func redacted(url string) string {
	if at := strings.LastIndexByte(url, '@'); at >= 0 {
		return "…" + url[at:]
	}
	return url
}

// loopback reports whether a host is this machine.
func loopback(host string) bool {
	ip := net.ParseIP(strings.Trim(host, "[]"))
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

// listen opens the address of a flag.
func listen(flag, address string) (net.Listener, error) {
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("--%s %s: %w (is another one running? choose another port)", flag, address, err)
	}
	return listener, nil
}

// background runs loops until stop is called, which waits for their end.
func background(ctx context.Context, config worker.Config, loops ...worker.Loop) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { worker.Run(ctx, config, loops...) })
	return func() {
		cancel()
		running.Wait()
	}
}

// refuse answers a request with a problem document.
func refuse(w http.ResponseWriter, code retryproof.Code, why string) {
	idempotency.ProblemOf(retryproof.Refused(code, why, nil)).Write(w)
}
