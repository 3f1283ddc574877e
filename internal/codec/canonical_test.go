package codec_test

import (
	"bytes"
	"database/sql"
	"encoding/json"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
)

type (
	timestamp struct{ time.Time }
	localDate struct{ time.Time }
)

func (d localDate) MarshalJSON() ([]byte, error) { return json.Marshal(d.Format(time.DateOnly)) }

func wantSameCanonical[T any](t *testing.T, a, b T, want bool) {
	t.Helper()
	first, err := codec.Canonical(a)
	if err != nil {
		t.Fatal(err)
	}
	second, err := codec.Canonical(b)
	if err != nil {
		t.Fatal(err)
	}
	if bytes.Equal(first, second) != want {
		t.Errorf("got %q and %q, want equal = %v", first, second, want)
	}
}

func TestCanonical_ComparesInstants(t *testing.T) {
	t.Parallel()
	utc := time.Date(2026, 3, 1, 20, 0, 0, 0, time.UTC)
	tokyo := utc.In(time.FixedZone("JST", 9*3600))

	wantSameCanonical(t, utc, tokyo, true)
	wantSameCanonical(t, &utc, &tokyo, true)
	wantSameCanonical(t, sql.NullTime{Time: utc}, sql.NullTime{Time: tokyo}, true)
	wantSameCanonical(t, sql.NullTime{}, sql.NullTime{Time: time.Time{}.In(tokyo.Location())}, true)
	wantSameCanonical(t, map[string]any{"at": utc}, map[string]any{"at": tokyo}, true)
	wantSameCanonical(t, []timestamp{{utc}}, []timestamp{{tokyo}}, true)
	wantSameCanonical(t, []localDate{{utc}}, []localDate{{tokyo}}, false)
	wantSameCanonical(t, []time.Time{utc}, []time.Time{tokyo.Add(1)}, false)
}

func TestCanonical_ComparesEmbeddedJSONByContent(t *testing.T) {
	t.Parallel()
	type order struct{ Details json.RawMessage }
	for _, c := range []struct {
		a, b string
		same bool
	}{
		{`{"a":1,"b":{"c":"x","d":2}}`, `{"b": {"d":2.0, "c":"\u0078"}, "a":1}`, true},
		{`[1,2]`, `[2,1]`, false},
		{`9007199254740992`, `9007199254740993`, false},
		{`{"a":0}`, `{}`, false},
		{`{"a":1,"a":2}`, `{"a":2,"a":1}`, false},
	} {
		wantSameCanonical(t, json.RawMessage(c.a), json.RawMessage(c.b), c.same)
		wantSameCanonical(t, order{[]byte(c.a)}, order{[]byte(c.b)}, c.same)
	}
}
