package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/payments/sim/story"
)

func TestEveryHop_CommandsPrintWhatThePageShows(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../docs/payments/every-hop.md")
	if err != nil {
		t.Fatal(err)
	}

	page := string(text)
	cells := regexp.MustCompile("`([^`]+)` → ([^|<]+)").FindAllStringSubmatch(page, -1)
	commands := strings.Count(page, "`story run ") + strings.Count(page, "`explore --without ")
	if len(cells) == 0 || len(cells) != commands {
		t.Fatalf("the page has %d commands, and shows the output of %d", commands, len(cells))
	}
	outputs := map[string][]string{}
	for _, cell := range cells {
		outputs[cell[1]] = append(outputs[cell[1]], strings.TrimSpace(cell[2]))
	}

	for command, wants := range outputs {
		t.Run(command, func(t *testing.T) {
			t.Parallel()
			wantCode := cli.ExitOK
			if strings.HasPrefix(command, "explore") {
				if testing.Short() {
					t.Skip("it finds and minimizes a violation; set -short=false")
				}
				wantCode = cli.ExitFailure
			}

			code, stdout, stderr := runHere(t, strings.Fields(command)...)
			if code != wantCode {
				t.Fatalf("got exit code %d, want %d: %s", code, wantCode, stderr)
			}
			for _, want := range wants {
				if !strings.Contains(stdout+stderr, want) {
					t.Errorf("want %q in\n%s%s", want, stdout, stderr)
				}
			}
		})
	}
}

// A story exits with an error if its outcome differs from the one that it declares.
func TestStory_RunsByItsDescriptiveName(t *testing.T) {
	t.Parallel()
	named := slices.DeleteFunc(story.List(), func(branch story.Branch) bool { return branch.Alias == "" })
	if len(named) == 0 {
		t.Fatal("no branch has a descriptive name")
	}

	for _, branch := range named {
		t.Run(branch.Alias, func(t *testing.T) {
			t.Parallel()
			code, stdout, stderr := runHere(t, "story", "run", branch.Alias)
			if code != cli.ExitOK || stdout == "" {
				t.Errorf("got exit code %d, want a story:\n%s%s", code, stdout, stderr)
			}
		})
	}
}
