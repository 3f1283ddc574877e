// Package kv implements store.DB on a key-value server that can compare and set several keys.
package kv

import (
	"encoding/json"
	"time"
	"unicode/utf8"

	"github.com/retryproof/retryproof/store"
)

// encodeKey returns the table name, a colon, and the primary key as a JSON array.
func encodeKey(k store.Key) string {
	values := make([]any, k.Table.Key)
	for i, v := range k.Values() {
		values[i] = v.Text
		if v.Kind == store.Integer {
			values[i] = v.Int
		}
	}
	return k.Table.Name + ":" + jsonOf(values)
}

// column is the JSON form of a non-NULL column value. Bytes is used for data that is not valid
// UTF-8.
type column struct {
	Int   int64  `json:"n,omitempty"`
	Text  string `json:"t,omitempty"`
	Bytes []byte `json:"b,omitempty"`
}

// encodeRow returns row as a JSON object, or "" if row is nil. Fields are keyed by column name so that
// different application versions can share the data.
func encodeRow(s *store.Schema, row store.Row) string {
	if row == nil {
		return ""
	}
	columns := map[string]column{}
	for i, v := range row {
		switch {
		case v.Kind == store.Null:
		case utf8.ValidString(v.Text):
			columns[s.Columns[i].Name] = column{Int: v.Int, Text: v.Text}
		default:
			columns[s.Columns[i].Name] = column{Bytes: []byte(v.Text)}
		}
	}
	return jsonOf(columns)
}

// decodeRow parses a row that [encodeRow] produced. It returns nil for the empty string.
func decodeRow(s *store.Schema, text string) (store.Row, error) {
	if text == "" {
		return nil, nil
	}
	var columns map[string]column
	if err := json.Unmarshal([]byte(text), &columns); err != nil {
		return nil, store.Invalid("store: row in table " + s.Name + " is not valid JSON")
	}
	row := make(store.Row, len(s.Columns))
	for i, c := range s.Columns {
		v, there := columns[c.Name]
		// A missing column is NULL, except that strings never are. At most one of Text and Bytes is
		// set.
		if there || c.Kind == store.String {
			row[i] = store.Value{Kind: c.Kind, Int: v.Int, Text: v.Text + string(v.Bytes)}
		}
	}
	return row, nil
}

func jsonOf(v any) string {
	b, _ := json.Marshal(v) // Cannot fail for strings, integers and bytes.
	return string(b)
}

// grace is added to every TTL so that a row is not deleted while a reader whose clock is behind
// still considers it valid.
const grace = time.Minute

// ttl returns the time to live, counted from now, of the row that w writes, or 0 if the row never
// expires.
func ttl(w store.Write, now time.Time) time.Duration {
	e := w.Key.Table.Expiry
	if e == nil || w.Row == nil {
		return 0
	}
	// The first column of the expiry index holds the time from which retention is counted.
	at := w.Row[w.Key.Table.Order(e.Index)[0]]
	if at.Kind == store.Null {
		return 0
	}
	return max(0, time.UnixMicro(at.Int).Add(e.After).Sub(now)) + grace
}
