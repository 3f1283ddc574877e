package cli

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

// negative matches an argument that starts with a negative number.
var negative = regexp.MustCompile(`^-\.?[0-9]`)

// joinNegatives rewrites "--seeds -5" as "--seeds=-5". Otherwise the parser reports an unknown
// short flag instead of an out-of-range value.
func joinNegatives(args []string) []string {
	var out []string
	for _, arg := range args {
		if n := len(out); n > 0 && negative.MatchString(arg) && strings.HasPrefix(out[n-1], "--") &&
			len(out[n-1]) > 2 && !strings.Contains(out[n-1], "=") {
			out[n-1] += "=" + arg
			continue
		}
		out = append(out, arg)
	}
	return out
}

// durations parses duration flags with support for days ("30d").
var durations = kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
	var text string
	if err := ctx.Scan.PopValueInto("duration", &text); err != nil {
		return err
	}
	d, err := ParseDuration(text)
	target.SetInt(int64(d))
	return err
}))

// addresses parses store and queue URLs. A value of file:PATH is read from that file, which keeps
// passwords out of the process list.
var addresses = kong.NamedMapper("address", kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
	var text string
	if err := ctx.Scan.PopValueInto("url", &text); err != nil {
		return err
	}
	if path, ok := strings.CutPrefix(text, "file:"); ok {
		content, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		text = strings.TrimSpace(string(content))
	}

	target.SetString(text)
	return nil
}))
