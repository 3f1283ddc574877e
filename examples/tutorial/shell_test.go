//go:build unix

package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// A shell is the reader's terminal. The programs that it starts in the background print there too.
type shell struct {
	input  io.Writer
	pipe   *os.File
	output *bufio.Scanner
}

func startShell(t *testing.T, dir string, env ...string) *shell {
	pipe, terminal, err := os.Pipe()
	check(t, err)
	defer func() { _ = terminal.Close() }()

	bash := exec.Command(testservice.Tool(t, "bash"))
	bash.Dir = dir
	bash.Env = append(os.Environ(), env...)
	bash.Stdout, bash.Stderr = terminal, terminal
	bash.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	input, err := bash.StdinPipe()
	check(t, err)
	check(t, bash.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-bash.Process.Pid, syscall.SIGKILL)
		_ = bash.Wait()
		_ = pipe.Close()
	})

	s := &shell{input: input, pipe: pipe, output: bufio.NewScanner(pipe)}
	s.run(t, `trap 'echo "exit status $?: $BASH_COMMAND"' ERR`, "")
	return s
}

var (
	// timestamp matches the start of a log line, which differs between runs.
	timestamp = regexp.MustCompile(`^\d{4}/\d\d/\d\d [\d:]{8}`)

	// noise matches the lines that a page need not show: the progress of the go command, the shell's
	// note about a killed job, and the library's warnings about a slow machine.
	noise = regexp.MustCompile(`^go: |^\tgo mod tidy$|Killed|Terminated|^[\d/]+ [\d:]+ (INFO|WARN) `)
)

// run types commands, and waits until they have ended and each line of output has appeared. The lines
// come from several processes, so any order is accepted. Any other line fails the test.
func (s *shell) run(t *testing.T, commands, output string) {
	const prompt = "the commands have ended"
	_, err := fmt.Fprintf(s.input, "%s\necho %s\n", commands, prompt)
	check(t, err)

	// The limit is for a build with an empty cache on a busy machine.
	check(t, s.pipe.SetReadDeadline(time.Now().Add(8*time.Minute)))

	missing := strings.Split(output+prompt, "\n")
	var printed []string
	for len(missing) > 0 && s.output.Scan() {
		line := s.output.Text()
		printed = append(printed, line)

		i := slices.IndexFunc(missing, func(want string) bool {
			return timestamp.ReplaceAllString(want, "") == timestamp.ReplaceAllString(line, "")
		})
		if i >= 0 {
			missing = slices.Delete(missing, i, i+1)
		} else if !noise.MatchString(line) {
			break
		}
	}

	if len(missing) > 0 {
		// The first line of a compiler's error is of little use without the next ones.
		check(t, s.pipe.SetReadDeadline(time.Now().Add(time.Second)))
		for s.output.Scan() {
			printed = append(printed, s.output.Text())
		}
		t.Fatalf("%s\ngot:\n%s\nwant:\n%s%s", commands, strings.Join(printed, "\n"), output, prompt)
	}
}
