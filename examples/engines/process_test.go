//go:build integration

package engines

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually waits until done reports true. The limit leaves room for the pause before a third call.
func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	limit := time.After(15 * time.Minute)
	for !done() {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-limit:
			t.Fatal("timed out waiting for", what)
		}
	}
}

// program is one of the commands, with the output of all its runs.
type program struct {
	t    *testing.T
	path string
	env  []string

	mu    sync.Mutex
	lines []string
}

func newProgram(t *testing.T, dir, name string, env ...string) *program {
	p := &program{t: t, path: filepath.Join(dir, name), env: append(os.Environ(), env...)}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("output of %s:\n%s", name, strings.Join(p.lines, "\n"))
		}
	})
	return p
}

// run runs the program to its end.
func (p *program) run(args ...string) {
	p.t.Helper()
	command := exec.CommandContext(p.t.Context(), p.path, args...)
	command.Env = p.env
	if output, err := command.CombinedOutput(); err != nil {
		p.t.Fatalf("%v: %s", err, output)
	}
}

// start returns once the program has logged a line that begins with ready. kill sends it SIGKILL.
func (p *program) start(ready string, args ...string) (kill func()) {
	p.t.Helper()
	before := len(p.logged(ready))
	command := exec.Command(p.path, args...)
	command.Env = p.env
	output, err := command.StderrPipe()
	must(p.t, err)
	must(p.t, command.Start())

	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for lines := bufio.NewScanner(output); lines.Scan(); {
			p.mu.Lock()
			p.lines = append(p.lines, lines.Text())
			p.mu.Unlock()
		}
	}()
	kill = sync.OnceFunc(func() {
		_ = command.Process.Kill()
		<-ended
		_ = command.Wait()
	})
	p.t.Cleanup(kill)

	eventually(p.t, ready, func() bool {
		select {
		case <-ended:
			p.t.Fatal(p.path, "has exited")
		default:
		}
		return len(p.logged(ready)) > before
	})
	return kill
}

// logged returns the rest of each log message that begins with prefix.
func (p *program) logged(prefix string) []string {
	p.mu.Lock()
	defer p.mu.Unlock()

	var found []string
	for _, line := range p.lines {
		fields := strings.SplitN(line, " ", 3) // the date, the time and the message
		if rest, ok := strings.CutPrefix(fields[len(fields)-1], prefix); ok {
			found = append(found, strings.TrimSpace(rest))
		}
	}
	return found
}
