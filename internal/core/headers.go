package core

import (
	"context"
	"encoding/binary"
	"regexp"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// The headers of W3C Trace Context.
const (
	TraceParent = "traceparent"
	TraceState  = "tracestate"
)

type (
	traceKey     struct{}
	traceContext struct{ parent, state string }
)

var traceParentPattern = regexp.MustCompile(`^[0-9a-f]{2}-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$`)

// WithTrace returns a context that carries a trace context from untrusted input. As the W3C
// specification requires, malformed values are ignored.
func WithTrace(ctx context.Context, parent, state string) context.Context {
	if parent == "" || !traceParentPattern.MatchString(parent) {
		return ctx
	}
	if len(state) > retrytype.MaxIDBytes || strings.ContainsFunc(state, func(r rune) bool { return r < ' ' || r > '~' }) {
		state = ""
	}
	return context.WithValue(ctx, traceKey{}, traceContext{parent, strings.TrimSpace(state)})
}

// InjectTrace adds the trace context from [WithTrace], if any, to headers.
func InjectTrace(ctx context.Context, headers map[string]string) {
	trace, _ := ctx.Value(traceKey{}).(traceContext)
	if trace.parent != "" {
		headers[TraceParent] = trace.parent
	}
	if trace.state != "" {
		headers[TraceState] = trace.state
	}
}

// EncodeHeaders encodes headers as length-prefixed strings. Unlike JSON, this preserves invalid
// UTF-8 in a message from another producer.
func EncodeHeaders(headers map[string]string) (data []byte) {
	if len(headers) == 0 {
		return nil
	}

	names, size := make([]string, 0, 8), 0
	for name, value := range headers { // order: the names are sorted below
		names = append(names, name)
		size += len(name) + len(value) + 2
	}
	slices.Sort(names)

	data = make([]byte, 0, size)
	for _, name := range names {
		for _, text := range []string{name, headers[name]} {
			data = append(binary.AppendUvarint(data, uint64(len(text))), text...)
		}
	}
	return data
}

// DecodeHeaders reverses [EncodeHeaders]. It stops at damaged data.
func DecodeHeaders(data []byte) map[string]string {
	if len(data) == 0 {
		return nil
	}

	headers := map[string]string{}
	for {
		var pair [2]string
		for i := range pair {
			length, n := binary.Uvarint(data)
			if n <= 0 || length > uint64(len(data)-n) {
				return headers
			}
			pair[i] = string(data[n:][:length])
			data = data[n:][length:]
		}
		headers[pair[0]] = pair[1]
	}
}
