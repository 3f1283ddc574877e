package control

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/clip"
)

// Coverage counts the targets of a command by their [CallerLabel], so that an operator sees whose work
// the command affects. console.js words the same sentence for the items that an operator selects.
type Coverage map[string]int

const (
	noCaller = "no known caller"

	// maxNamedCallers keeps the sentence short enough for a dialog.
	maxNamedCallers = 5
)

// CallerLabel returns how to show a caller of which the name, only a hash, or nothing is stored.
func CallerLabel(name, hash string) string {
	switch {
	case name != "":
		return "“" + clip.Line(clip.Name(name, 100)) + "”"
	case hash != "":
		return "the caller with the hash " + hash
	}
	return noCaller
}

// String returns a phrase such as `302 items: 300 of “tenant-1”, 2 of “tenant-7”`.
func (c Coverage) String() string {
	labels := slices.SortedFunc(maps.Keys(c), func(a, b string) int { return cmp.Or(c[b]-c[a], strings.Compare(a, b)) })

	var parts []string
	total, rest := 0, 0
	for i, label := range labels {
		total += c[label]
		if i < maxNamedCallers {
			parts = append(parts, fmt.Sprintf("%d of %s", c[label], label))
		} else {
			rest += c[label]
		}
	}
	if rest > 0 {
		parts = append(parts, fmt.Sprintf("%d of %s", rest, plural(len(labels)-maxNamedCallers, "other caller")))
	}
	return plural(total, "item") + ": " + strings.Join(parts, ", ")
}

func plural(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprint(n, " ", noun)
}

// DroppedUndos tells an operator that a cancel covers n undos of sagas. Like a [Coverage], it has no final period.
func DroppedUndos(n int) string {
	if n == 1 {
		return "It drops 1 undo"
	}
	return fmt.Sprintf("It drops %d undos", n)
}
