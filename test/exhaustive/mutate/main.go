// Command mutate measures the exhaustive test. It changes one condition or count of the engine at a time,
// and reports whether that test alone notices it with two faults. Run it from the repository's root:
//
//	go run ./test/exhaustive/mutate [-list] [-only REGEX]
//
// It fails unless survivors.txt explains exactly the mutants that survive. All mutants are compiled into
// one test binary, behind a switch. The engine's files are never written.
package main

import (
	"bufio"
	_ "embed"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

var files = []string{"internal/engine/plan.go", "internal/engine/effect.go", "internal/engine/calls.go"}

var (
	//go:embed survivors.txt
	survivors string

	//go:embed testdata/switch.go.txt
	engineSwitch []byte

	//go:embed testdata/switch_test.go.txt
	testSwitch []byte
)

func main() {
	list := flag.Bool("list", false, "only list the mutants")
	only := flag.String("only", "", "run only the mutants whose name matches this regular expression")
	flag.Parse()

	if err := run(*only, *list); err != nil {
		log.Fatal(err)
	}
}

func run(only string, list bool) error {
	pattern, err := regexp.Compile(only)
	if err != nil {
		return err
	}
	program, err := instrument(files)
	if err != nil {
		return err
	}
	explained, err := explanations(survivors, program.names)
	if err != nil {
		return err
	}

	var selected []string
	for number, name := range program.names {
		if !pattern.MatchString(name) {
			continue
		}
		selected = append(selected, strconv.Itoa(number))
		if list {
			fmt.Println(name)
		}
	}
	if list {
		return nil
	}
	if len(selected) == 0 {
		return fmt.Errorf("no mutant matches %q", only)
	}

	fates, err := program.test(selected)
	if err != nil {
		return err
	}
	if len(fates) != len(selected) {
		return fmt.Errorf("the test has reported %d of %d mutants", len(fates), len(selected))
	}
	return compare(program.names, fates, explained)
}

// explanations returns the mutants that text explains. Each of its paragraphs has a reason, in lines that
// begin with "#", and then the names of mutants.
func explanations(text string, names []string) (map[string]bool, error) {
	explained := map[string]bool{}
	for _, name := range names {
		explained[name] = false
	}

	var problems []error
	for paragraph := range strings.SplitSeq(strings.TrimSpace(text), "\n\n") {
		for line := range strings.SplitSeq(paragraph, "\n") {
			_, exists := explained[line]
			switch {
			case strings.HasPrefix(line, "#"):
			case !exists:
				problems = append(problems, fmt.Errorf("survivors.txt: no such mutant: %s", line))
			case !strings.HasPrefix(paragraph, "#"):
				problems = append(problems, fmt.Errorf("survivors.txt: no reason for: %s", line))
			default:
				explained[line] = true
			}
		}
	}
	return explained, errors.Join(problems...)
}

// The fates of a mutant, as the test prints them.
const (
	found     = "found"
	survived  = "survived"  // it has changed a decision, but broken no rule
	unreached = "unreached" // it has changed no decision
)

// compare prints the totals, and returns an error for each missing or stale explanation.
func compare(names []string, fates map[string]string, explained map[string]bool) error {
	totals := map[string]int{}
	var problems []error
	for _, name := range names {
		fate, tested := fates[name]
		totals[fate]++

		switch {
		case !tested:
		case fate == found && explained[name]:
			problems = append(problems, fmt.Errorf("found, so remove it from survivors.txt: %s", name))
		case fate != found && !explained[name]:
			problems = append(problems, fmt.Errorf("%s, so extend the test or explain it in survivors.txt: %s", fate, name))
		}
	}

	fmt.Printf("%d mutants: %d found, %d change a decision but break no rule, %d change no decision\n",
		len(fates), totals[found], totals[survived], totals[unreached])
	return errors.Join(problems...)
}

var fateLine = regexp.MustCompile(`^mutant (\d+) (\w+) ?(.*)`)

// test runs the mutants with the given numbers, and returns their fates by name.
func (p *program) test(numbers []string) (map[string]string, error) {
	dir, err := os.MkdirTemp("", "mutate")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }() // a leftover temporary file does no harm

	overlay, err := p.writeOverlay(dir)
	if err != nil {
		return nil, err
	}
	args := []string{"test", "-vet=off", "-count=1", "-v", "-timeout=5h", "-overlay=" + overlay, "./test/exhaustive"}
	args = append(args, "-run=TestMutants_AreFound", "-mutants="+strings.Join(numbers, ","))
	command := exec.Command("go", args...)
	command.Stderr = os.Stderr
	output, err := command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, err
	}

	fates := map[string]string{}
	lines := bufio.NewScanner(output)
	for lines.Scan() {
		match := fateLine.FindStringSubmatch(lines.Text())
		if match == nil {
			fmt.Println(lines.Text())
			continue
		}
		number, _ := strconv.Atoi(match[1]) // it consists of digits
		name := p.names[number]
		fates[name] = match[2]
		fmt.Printf("%-9s  %s\t%s\n", match[2], name, match[3])
	}
	return fates, errors.Join(lines.Err(), command.Wait())
}

// writeOverlay writes the changed and added files to dir, and returns the value of go's flag -overlay.
func (p *program) writeOverlay(dir string) (string, error) {
	p.sources["internal/engine/mutant_switch.go"] = engineSwitch
	p.sources["test/exhaustive/mutant_switch_test.go"] = testSwitch

	replace := map[string]string{}
	for path, source := range p.sources {
		replace[path] = filepath.Join(dir, filepath.Base(path))
		if err := os.WriteFile(replace[path], source, 0o600); err != nil {
			return "", err
		}
	}

	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, overlay, 0o600)
}
