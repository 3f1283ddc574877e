package clitest

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"unicode/utf8"
)

const (
	screenLines   = 50
	screenColumns = 100
)

// commandRow matches a row in a list of commands, and the indentation of a second line if it has one.
var commandRow = regexp.MustCompile(`(?m)^  ([a-z][a-z -]*?)  +\S.*\n( {8})?`)

// Runner runs a command line and returns its exit code and output.
type Runner func(t *testing.T, args ...string) (code int, stdout, stderr string)

// CheckHelp checks that --help fits a screen for every command of a binary, and returns the commands.
// It sets the environment, so the test must not be parallel.
func CheckHelp(t *testing.T, run Runner) (commands []string) {
	t.Helper()
	t.Setenv("COLUMNS", "100")

	// Visit the commands breadth first, starting with the binary itself.
	for queue := [][]string{nil}; len(queue) > 0; queue = queue[1:] {
		path := queue[0]
		commands = append(commands, strings.Join(path, " "))
		help := helpText(t, run, path, "--help")

		if n := strings.Count(help, "\n"); n > screenLines {
			t.Errorf("%v --help has %d lines, want at most %d:\n%s", path, n, screenLines, help)
		}
		for line := range strings.SplitSeq(help, "\n") {
			if utf8.RuneCountInString(line) > screenColumns {
				t.Errorf("%v --help has a line of over %d columns: %s", path, screenColumns, line)
			}
		}
		if all := helpText(t, run, path, "--help-all"); strings.Count(all, "\n") < strings.Count(help, "\n") {
			t.Errorf("%v --help-all is shorter than --help:\n%s", path, all)
		}

		for _, row := range commandRow.FindAllStringSubmatch(help, -1) {
			child, wrapped := strings.Fields(row[1]), row[2] != ""
			if !slices.Equal(child[:len(child)-1], path) || wrapped {
				t.Errorf("%v --help lists %v; want only direct subcommands, on one line each", path, child)
				continue
			}
			queue = append(queue, child)
		}
	}
	return commands
}

func helpText(t *testing.T, run Runner, path []string, flag string) string {
	t.Helper()
	code, stdout, stderr := run(t, slices.Concat(path, []string{flag})...)
	if code != 0 || !strings.HasPrefix(stdout, "Usage:") || stderr != "" {
		t.Errorf("%v %s: got %d, %q, %q, want the help and 0", path, flag, code, stdout, stderr)
	}
	return stdout
}
