package clip

import (
	"context"
	"log/slog"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The size limits of a log line's parts, in bytes after escaping. A message may be the stack trace
// of net/http.
const (
	maxLogValue   = 1500
	maxLogMessage = 3000
)

// Logger returns a logger that limits the size of the message and of each value, and cuts URLs as
// [Error] does. Errors, paths and IDs may come from a request, and be as large as that.
func Logger(logger *slog.Logger) *slog.Logger {
	if _, ok := logger.Handler().(handler); ok {
		return logger
	}
	return slog.New(handler{logger.Handler()})
}

type handler struct{ slog.Handler }

func (h handler) Handle(ctx context.Context, r slog.Record) error {
	clipped := slog.NewRecord(r.Time, r.Level, logText(r.Message, maxLogMessage), r.PC)
	for attr := range r.Attrs {
		clipped.AddAttrs(logAttr(attr))
	}
	return h.Handler.Handle(ctx, clipped)
}

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return handler{h.Handler.WithAttrs(logAttrs(attrs))}
}

func (h handler) WithGroup(name string) slog.Handler { return handler{h.Handler.WithGroup(name)} }

func logAttrs(attrs []slog.Attr) []slog.Attr {
	clipped := make([]slog.Attr, len(attrs))
	for i, attr := range attrs {
		clipped[i] = logAttr(attr)
	}
	return clipped
}

// logAttr clips a value. One that needs no change keeps its type, for handlers that inspect errors.
func logAttr(attr slog.Attr) slog.Attr {
	attr.Value = attr.Value.Resolve()
	switch attr.Value.Kind() {
	case slog.KindGroup:
		attr.Value = slog.GroupValue(logAttrs(attr.Value.Group())...)
	case slog.KindString, slog.KindAny:
		text := attr.Value.String()
		if clipped := logText(text, maxLogValue); clipped != text {
			attr.Value = slog.StringValue(clipped)
		}
	}
	return attr
}

// logText clips text so that it takes about limit bytes at most, once a handler has escaped it.
func logText(text string, limit int) string {
	text = message(text, maxScanned)

	size := 0
	for i, r := range text {
		switch {
		case strings.ContainsRune("\"\\\n\t", r):
			size += len(`\n`)
		case !unicode.IsPrint(r):
			size += len(`\U00000000`)
		default:
			size += utf8.RuneLen(r)
		}
		if size > limit {
			return text[:i] + "…"
		}
	}
	return text
}
