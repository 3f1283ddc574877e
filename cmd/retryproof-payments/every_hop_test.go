package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/cmd/internal/cli"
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
func TestReadme_EveryStoryOfTheMapRuns(t *testing.T) {
	t.Parallel()
	text, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}

	_, section, _ := strings.Cut(string(text), "\n## What is built\n")
	section, _, _ = strings.Cut(section, "\n## ")
	command := regexp.MustCompile("`go run ./cmd/retryproof-payments ([^`]+)`").FindStringSubmatch(section)
	if command == nil {
		t.Fatal("the README has no map with a command")
	}

	stories := regexp.MustCompile("(?m)\\| `([^`]+)` \\|$").FindAllStringSubmatch(section, -1)
	rows := strings.Count(section, "\n|") - 2 // without the header and its rule
	if len(stories) == 0 || len(stories) != rows {
		t.Fatalf("the map has %d rows and %d stories", rows, len(stories))
	}

	for _, story := range stories {
		t.Run(story[1], func(t *testing.T) {
			t.Parallel()
			args := strings.Fields(command[1] + " " + story[1])
			code, stdout, stderr := runHere(t, args...)
			if code != cli.ExitOK || stdout == "" {
				t.Errorf("got exit code %d, want a story:\n%s%s", code, stdout, stderr)
			}
		})
	}
}
