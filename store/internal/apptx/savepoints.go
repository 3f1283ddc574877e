package apptx

import (
	"context"
	"regexp"
	"slices"
	"strings"
)

// marks follows a transaction's savepoints, to tell which of its marks a rollback has undone; see
// [Scope.Mark]. It covers the savepoints of nested scopes, and those that statements set, as GORM's do.
type marks struct {
	undone []bool // for each mark, in order
	open   []openSavepoint
}

type openSavepoint struct {
	name      string
	firstMark int // the index of the first mark after the savepoint
}

// Mark returns a function that reports, after the commit, whether a savepoint that is open now was
// rolled back.
func (s *Scope) Mark() (undone func() bool) {
	undone = func() bool { return false }
	// This fails only if the transaction cannot commit.
	_ = s.locked(s.tx.ctx, func(_ context.Context, t *transaction) error {
		i := len(t.marks.undone)
		t.marks.undone = append(t.marks.undone, false)
		undone = func() bool { return t.marks.undone[i] }
		return nil
	})
	return undone
}

func (m *marks) set(name string) { m.open = append(m.open, openSavepoint{name, len(m.undone)}) }

func (m *marks) release(name string) {
	if i, found := m.find(name); found {
		m.open = m.open[:i]
	}
}

// keepSince exempts the marks so far from a rollback to the savepoint.
func (m *marks) keepSince(name string) {
	if i, found := m.find(name); found {
		m.open[i].firstMark = len(m.undone)
	}
}

// rollBackTo undoes the marks since the savepoint, which itself stays open.
func (m *marks) rollBackTo(name string) {
	i, found := m.find(name)
	if !found {
		return
	}

	m.open = m.open[:i+1]
	for mark := m.open[i].firstMark; mark < len(m.undone); mark++ {
		m.undone[mark] = true
	}
}

// find returns the index of the newest open savepoint with name.
func (m *marks) find(name string) (int, bool) {
	for i, open := range slices.Backward(m.open) {
		if strings.EqualFold(open.name, name) {
			return i, true
		}
	}
	return 0, false
}

var savepointStatement = regexp.MustCompile(
	`(?i)^(savepoint|release|rollback)\s+(?:(?:work|transaction)\s+)?(?:to\s+)?(?:savepoint\s+)?` +
		"(?:[\"`]([^\"`]+)|([^\\s;]+))")

// follow applies the savepoint statements in sql, which has run.
func (m *marks) follow(syntax Syntax, sql string) {
	for ; sql != ""; _, sql = syntax.nextStatement(sql) {
		sql = syntax.fromFirstWord(sql)
		match := savepointStatement.FindStringSubmatch(sql)
		if match == nil {
			continue
		}

		command, name := match[1], match[2]+match[3] // the name is either quoted or plain
		switch strings.ToLower(command) {
		case "savepoint":
			m.set(name)
		case "release":
			m.release(name)
		case "rollback":
			m.rollBackTo(name)
		}
	}
}
