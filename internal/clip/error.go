package clip

import (
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

// Error returns the text of err for storage or display: at most [Reason] bytes, with the URL of any
// *url.Error cut to its scheme and host. The rest of a URL often holds a token.
func Error(err error) string { return message(err.Error(), Reason) }

// urlError matches the beginning of a *url.Error's text, such as `Post "https://a.example/x": `, even
// if that is cut off. The error's type would not do: %v, a panic and a stored message all lose it.
var urlError = regexp.MustCompile(`(\w+) "((?:[^"\\]|\\.)*)(?:": |\\?$)`)

// urlOp matches the values of url.Error.Op that identify a URL even if it lacks its scheme.
var urlOp = regexp.MustCompile(`^(Get|Head|Post|Put|Patch|Delete|parse)$`)

// maxScanned bounds the work on a huge text. It leaves room for the cause after a long, signed URL.
const maxScanned = 16 << 10

// message is [Error] for a text and any limit.
func message(text string, limit int) string {
	text = text[:min(len(text), maxScanned)]
	if strings.Contains(text, ` "`) {
		text = urlError.ReplaceAllStringFunc(text, withoutPath)
	}
	return Text(text, limit)
}

// withoutPath rewrites one match of urlError.
func withoutPath(match string) string {
	parts := urlError.FindStringSubmatch(match)
	op, rawURL := parts[1], parts[2]
	if !urlOp.MatchString(op) && !strings.Contains(rawURL, "://") {
		return match
	}

	origin := "…"
	if u, err := url.Parse(rawURL); err == nil && u.Host != "" {
		origin = u.Scheme + "://" + u.Host
	}
	return op + " " + strconv.Quote(origin) + ": "
}
