package apptx

import (
	"regexp"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/escape"
	"github.com/retryproof/retryproof/store"
)

// traits is a bit set of the effects that SQL text has on its transaction: ending it, setting a
// savepoint or switching roles.
type traits uint8

const (
	endsTransaction traits = 1 << iota
	setsSavepoint
	setsRole
)

// inspect reports whether sql, which holds one or more PostgreSQL or SQLite statements, ends the
// transaction, sets a savepoint or switches roles. It looks at the leading keywords of each
// statement, so it guards against mistakes and is not a security boundary.
func inspect(sql string) (found traits) {
	if strings.Contains(sql, "set_config") && strings.Contains(sql, "'role'") {
		found |= setsRole
	}

	afterCreate := false // The body of a trigger or function may end with "; END".
	for sql != "" {
		var words [3]string
		words, sql = nextStatement(sql)
		is := func(keyword string) bool { return strings.EqualFold(words[0], keyword) }
		has := func(keyword string) bool {
			return slices.ContainsFunc(words[1:], func(w string) bool { return strings.EqualFold(w, keyword) })
		}

		switch {
		case is("create"):
			afterCreate = true
		case is("savepoint"):
			found |= setsSavepoint
		case is("set") && has("role"):
			found |= setsRole
		case is("commit"), is("abort"), is("end") && !afterCreate,
			is("rollback") && !has("to"), is("prepare") && has("transaction"):
			found |= endsTransaction
		}
	}
	return found
}

var modifiesData = regexp.MustCompile(`(?i)\b(insert|update|delete|merge)\b`)

// mayWrite reports whether the statements in sql may change rows. It does not detect a SELECT that
// calls a function that writes.
func mayWrite(sql string) bool {
	for sql != "" {
		words, rest := nextStatement(sql)
		switch strings.ToLower(words[0]) {
		case "", "select", "values", "show", "set", "savepoint", "release", "rollback":
		case "with":
			if modifiesData.MatchString(sql) {
				return true
			}
		default:
			return true
		}
		sql = rest
	}
	return false
}

// CheckEscape helps tests to catch a write that was meant to be part of a transaction, but did not
// get its context. A pool of db calls it before it runs statements outside the store's
// transactions.
//
// Under package retrytest, it returns an error if a statement may write and the calling goroutine
// is inside such a transaction. Otherwise no watcher is registered, and it returns nil.
func CheckEscape(db store.DB, statements ...string) error {
	report := escape.Watcher(db.ID())
	if report == nil {
		return nil
	}
	if i := slices.IndexFunc(statements, mayWrite); i >= 0 {
		return report(statements[i])
	}
	return nil
}

// nextStatement returns the first three words of the first statement in sql, and the text after its
// semicolon. It skips quoted text and comments.
func nextStatement(sql string) (words [3]string, rest string) {
	// Without a semicolon there is no next statement to find, so the scan can stop after three
	// words.
	single := !strings.Contains(sql, ";")
	for n := 0; sql != "" && (n < len(words) || !single); {
		switch c := sql[0]; {
		case c == ';':
			return words, sql[1:]
		case c == '\'' || c == '"':
			_, sql, _ = strings.Cut(sql[1:], sql[:1])
		case strings.HasPrefix(sql, "--"):
			_, sql, _ = strings.Cut(sql, "\n")
		case strings.HasPrefix(sql, "/*"):
			_, sql, _ = strings.Cut(sql[2:], "*/")
		case strings.HasPrefix(sql, "E'"), strings.HasPrefix(sql, "e'"):
			sql = skipEscapeString(sql[2:])
		case c == '$':
			sql = skipDollar(sql)
		default:
			length := wordLength(sql)
			if length > 0 && n < len(words) {
				words[n] = sql[:length]
				n++
			}
			sql = sql[max(length, 1):]
		}
	}
	return words, ""
}

// wordLength returns the length in bytes of the unquoted SQL word or number at the start of s, or
// 0.
func wordLength(s string) int {
	for i := range len(s) {
		c := s[i]
		letter := 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || c == '_' || c >= 0x80
		if !letter && (c < '0' || c > '9') {
			return i
		}
	}
	return len(s)
}

// skipEscapeString returns the text after the closing quote of a PostgreSQL E'...' literal. s
// starts inside the literal.
func skipEscapeString(s string) string {
	for i := 0; i < len(s); i++ {
		if s[i] == '\\' || strings.HasPrefix(s[i:], "''") {
			i++
		} else if s[i] == '\'' {
			return s[i+1:]
		}
	}
	return ""
}

// skipDollar skips a placeholder such as $1 or a literal such as $tag$...$tag$.
func skipDollar(s string) string {
	end := 1 + wordLength(s[1:])
	if !strings.HasPrefix(s[end:], "$") {
		return s[end:]
	}
	_, rest, _ := strings.Cut(s[end+1:], s[:end+1])
	return rest
}
