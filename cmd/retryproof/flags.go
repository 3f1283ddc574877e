package main

import (
	"os"
	"reflect"
	"regexp"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	"github.com/retryproof/retryproof/patterns/check"
)

// negative is a number below zero, as a word of its own.
var negative = regexp.MustCompile(`^-\.?[0-9]`)

// joinNegatives makes "--seeds -5" one word, "--seeds=-5": the parser would read the
// number as a short flag, and say so instead of what is wrong with the number.
func joinNegatives(args []string) []string {
	var out []string
	for _, arg := range args {
		if n := len(out); n > 0 && negative.MatchString(arg) && strings.HasPrefix(out[n-1], "--") && len(out[n-1]) > 2 && !strings.Contains(out[n-1], "=") {
			out[n-1] += "=" + arg
			continue
		}
		out = append(out, arg)
	}
	return out
}

// durations reads every duration flag, like check config.
var durations = kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
	var text string
	if err := ctx.Scan.PopValueInto("duration", &text); err != nil {
		return err
	}
	d, err := check.ParseDuration(text)
	target.SetInt(int64(d))
	return err
}))

// addresses reads the URL of a store or queue, which may hold a password: file:PATH names
// a file with it, since everybody on the machine sees a command line.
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
