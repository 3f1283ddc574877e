package store

import (
	"encoding/json"
	"time"
	"unicode/utf8"
)

// What a driver needs whose database keeps texts by their names.

// Name is a row's name: the table, and the columns of the key as JSON.
func (k Key) Name() string {
	values := make([]any, k.Table.Key)
	for i, v := range k.Values() {
		if values[i] = v.Text; v.Kind == Integer {
			values[i] = v.Int
		}
	}
	return k.Table.Name + ":" + jsonOf(values)
}

// column is a value that is not NULL. Bytes are those that are no text.
type column struct {
	Int   int64  `json:"n,omitempty"`
	Text  string `json:"t,omitempty"`
	Bytes []byte `json:"b,omitempty"`
}

// Text is a row as JSON, by the names of its columns, so that programs of two versions can share it; ""
// for an absent one.
func (s *Schema) Text(row Row) string {
	if row == nil {
		return ""
	}
	columns := map[string]column{}
	for i, v := range row {
		switch {
		case v.Kind == Null:
		case utf8.ValidString(v.Text):
			columns[s.Columns[i].Name] = column{Int: v.Int, Text: v.Text}
		default:
			columns[s.Columns[i].Name] = column{Bytes: []byte(v.Text)}
		}
	}
	return jsonOf(columns)
}

// Parse reads Text's form.
func (s *Schema) Parse(text string) (Row, error) {
	if text == "" {
		return nil, nil
	}
	var columns map[string]column
	if err := json.Unmarshal([]byte(text), &columns); err != nil {
		return nil, Invalid("a row of " + s.Name + " cannot be read")
	}
	row := make(Row, len(s.Columns))
	for i, c := range s.Columns {
		v, there := columns[c.Name]
		if there || c.Kind == String {
			row[i] = Value{Kind: c.Kind, Int: v.Int, Text: v.Text + string(v.Bytes)}
		}
	}
	return row, nil
}

// jsonOf is the JSON of what always has one.
func jsonOf(v any) string {
	b, _ := json.Marshal(v) // texts, numbers and bytes
	return string(b)
}

// grace is how much longer than its table says a row stays: whether it has expired is judged by who
// reads it, whose clock may be another.
const grace = time.Minute

// Life is how long after now the database has to keep the row, 0 for ever.
func (w Write) Life(now time.Time) time.Duration {
	e := w.Key.Table.Expiry
	if e == nil || w.Row == nil {
		return 0
	}
	at := w.Row[w.Key.Table.Order(e.Index)[0]]
	if at.Kind == Null {
		return 0
	}
	return max(0, time.UnixMicro(at.Int).Add(e.After).Sub(now)) + grace
}
