package cli

import (
	"cmp"
	"strings"

	"github.com/alecthomas/kong"
)

// common holds the flags and commands of every binary.
type common struct {
	HelpAll     helpAllFlag      `help:"Show all flags, with details."`
	ShowVersion kong.VersionFlag `name:"version" hidden:""`
	Version     VersionCommand   `cmd:"" group:"Other:" help:"Print the version and the Go version."`
}

var helpOptions = kong.HelpOptions{
	Compact:             true,
	NoExpandSubcommands: true,
	FlagsLast:           true,
	WrapUpperBound:      100,
	ValueFormatter:      kong.DefaultHelpValueFormatter,
}

type helpAllFlag bool

// BeforeReset is kong's hook for a flag that acts before the command line is validated.
func (helpAllFlag) BeforeReset(ctx *kong.Context) error {
	err := printHelp(helpOptions, ctx)
	ctx.Exit(ExitOK)
	return err
}

// printShortHelp implements --help, which must fit a screen. It shows the first sentence of each
// flag's help, and omits the flags that have the tag advanced:"".
func printShortHelp(options kong.HelpOptions, ctx *kong.Context) error {
	for _, flag := range ctx.Flags() {
		flag.Hidden = flag.Hidden || flag.Tag.Has("advanced")
	}

	options.ValueFormatter = func(v *kong.Value) string { return firstSentence(v.Help) }
	return printHelp(options, ctx)
}

// printHelp describes the selected command, and lists its subcommands with one sentence each.
func printHelp(options kong.HelpOptions, ctx *kong.Context) error {
	selected := cmp.Or(ctx.Selected(), ctx.Model.Node)
	for _, child := range selected.Children {
		child.Help = firstSentence(child.Help)
	}
	for node := selected; node != nil; node = node.Parent {
		// Clear the group, or the subcommands would inherit it as their heading.
		node.Group = nil
	}

	return kong.DefaultHelpPrinter(options, ctx)
}

func firstSentence(text string) string {
	if first, _, more := strings.Cut(text, ". "); more {
		return first + "."
	}
	return text
}
