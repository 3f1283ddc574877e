package cli

import (
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/alecthomas/kong"
)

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
