package mysql

import (
	"slices"
	"strings"
)

// effect describes whether a statement ends the surrounding transaction: it does not, it may, or it
// does. The values increase in that order.
type effect int

const (
	keepsTransaction effect = iota
	mayEndTransaction
	endsTransaction
)

// classify reports whether any statement in text ends the transaction or may end it. It looks only
// at leading keywords, so it guards against mistakes and is not a security boundary.
func classify(text, sqlMode string) (strongest effect) {
	escapes := hasEscapes(sqlMode)
	for text != "" {
		var words []string
		if words, text = nextStatement(text, escapes); len(words) > 0 {
			strongest = max(strongest, effectOf(words))
		}
	}
	return strongest
}

// hasEscapes reports whether a backslash escapes a quote in a string.
func hasEscapes(sqlMode string) bool { return !strings.Contains(sqlMode, "NO_BACKSLASH_ESCAPES") }

// effectOf reports whether a statement ends the transaction, explicitly or by an implicit commit.
// words holds its first one to three words, in upper case.
func effectOf(words []string) effect {
	endsIf := func(ends bool) effect {
		if ends {
			return endsTransaction
		}
		return keepsTransaction
	}

	switch words[0] {
	case "SELECT", "INSERT", "UPDATE", "DELETE", "REPLACE", "WITH", "DO", "SHOW", "EXPLAIN", "DESCRIBE",
		"SAVEPOINT", "RELEASE":
		return keepsTransaction
	case "ALTER", "ANALYZE", "BEGIN", "CHECK", "COMMIT", "FLUSH", "GRANT", "LOCK", "OPTIMIZE",
		"RENAME", "REPAIR", "RESET", "REVOKE", "START", "TRUNCATE", "USE", "XA":
		return endsTransaction
	case "CREATE", "DROP":
		return endsIf(len(words) < 2 || words[1] != "TEMPORARY")
	case "ROLLBACK":
		return endsIf(!slices.Contains(words, "TO"))
	case "SET":
		return max(mayEndTransaction, endsIf(slices.Contains(words, "AUTOCOMMIT")))
	}
	return mayEndTransaction // for example, CALL and EXECUTE
}

// nextStatement returns the first three words of the first statement in upper case, and the text
// after its semicolon.
//
// It skips quoted text and comments. escapes is true if a backslash escapes a quote in a string.
func nextStatement(text string, escapes bool) (words []string, rest string) {
	const maxWords = 3

	// Without a semicolon there is no next statement to find, so the scan can stop after maxWords.
	single := !strings.Contains(text, ";")
	for text != "" && (len(words) < maxWords || !single) {
		switch c := text[0]; {
		case c == ';':
			return words, text[1:]
		case c == '\'', c == '"', c == '`':
			text = skipQuoted(text, escapes && c != '`')
		case c == '#', strings.HasPrefix(text, "--") && (len(text) == 2 || text[2] <= ' '):
			_, text, _ = strings.Cut(text, "\n")
		case strings.HasPrefix(text, "/*!"), strings.HasPrefix(text, "/*M!"): // executed by the server
			_, text, _ = strings.Cut(text, "!")
		case strings.HasPrefix(text, "/*"):
			_, text, _ = strings.Cut(text[2:], "*/")
		default:
			n := len(text) - len(strings.TrimLeftFunc(text, isLetter))
			if n > 0 && len(words) < maxWords {
				words = append(words, strings.ToUpper(text[:n]))
			}
			text = text[max(n, 1):]
		}
	}
	return words, ""
}

func isLetter(r rune) bool { return 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || r == '_' }

// skipQuoted returns what follows the quoted text at the start of text, whose first byte is the
// quote. If escapes is set, a backslash escapes the next byte.
func skipQuoted(text string, escapes bool) string {
	for i := 1; i < len(text); i++ {
		if escapes && text[i] == '\\' {
			i++
		} else if text[i] == text[0] {
			return text[i+1:]
		}
	}
	return ""
}
