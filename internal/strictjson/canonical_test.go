package strictjson_test

import (
	"bytes"
	"encoding/json"
	"math/big"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/retryproof/retryproof/internal/strictjson"
	"github.com/retryproof/retryproof/retrytype"
)

func TestCanonical_NormalizesOrRejects(t *testing.T) {
	t.Parallel()

	for in, want := range map[string]string{
		`3000`: `3e3`, `3000.0`: `3e3`, `3e3`: `3e3`, `0.3E+4`: `3e3`, `30.00`: `3e1`, `-0`: `0`, `-0.0e5`: `0`, `0.10`: `1e-1`,
		`9007199254740993`: `9007199254740993`, `-120e-1`: `-12`,
		` [ 1 , [] , {} , true , null ] `: `[1,[],{},true,null]`,
		`{"b":1,"a":{"d":1,"c":2}}`:       `{"a":{"c":2,"d":1},"b":1}`,
		`"\u00e9\ud83d\ude00\/\u0007"`:    "\"é😀/\\u0007\"",
		`{"":1}`:                          `{"":1}`,
	} {
		got, err := strictjson.Canonical([]byte(in))
		if err != nil || string(got) != want {
			t.Errorf("%s: got %s %v, want %s", in, got, err, want)
		}
	}

	for _, in := range []string{
		``, ` `, `{`, `[1,]`, `{"a":1,}`, `{a:1}`, `01`, `+1`, `1.`, `.5`, `1e`, `1e9999999999`, `-`, `nul`, `nulls`, `1 2`, `"`, `"\x"`,
		`"\u12"`, `"\ud800"`, `"\ud800\u0041"`, `"\udc00"`, "\"\n\"", "\"\xff\"", "\"\xc0\x80\"", "\xef\xbb\xbf{}", `{"a":1,"a":1}`,
		`{"a" 1}`, `[1 2]`, strings.Repeat("[", 200) + strings.Repeat("]", 200), `{"ignored":tru}`,
	} {
		if got, err := strictjson.Canonical([]byte(in), "ignored"); err == nil {
			t.Errorf("%q: got %s, want an error", in, got)
		} else if retrytype.CodeOf(err) != retrytype.CodeInvalid || retrytype.OutcomeOf(err) != retrytype.NotDone {
			t.Errorf("%q: got %v, want a rejection", in, err)
		}
	}
}

func TestCanonical_LimitsNesting(t *testing.T) {
	t.Parallel()
	const limit = 128
	for _, pair := range [][2]string{{"[", "]"}, {`{"a":`, "}"}} {
		for levels, want := range map[int]retrytype.Code{limit: "", limit + 1: retrytype.CodeInvalid} {
			text := strings.Repeat(pair[0], levels) + "1" + strings.Repeat(pair[1], levels)
			if _, err := strictjson.Canonical([]byte(text)); retrytype.CodeOf(err) != want {
				t.Errorf("%d of %s: got %v, want %q", levels, pair[0], err, want)
			}
		}
	}
}

func TestCanonical_OmitsIgnoredMembers(t *testing.T) {
	t.Parallel()
	const in = `{"sent_at":1,"a":{"x":1,"sent_at":2,"y":3},"list":[{"sent_at":4}],"m/n":5,"z":6}`
	got, err := strictjson.Canonical([]byte(in), "sent_at", "/a/x", "m/n", "/list/0/sent_at")
	if err != nil {
		t.Fatal(err)
	}
	if want := `{"a":{"sent_at":2,"y":3},"list":[{"sent_at":4}],"z":6}`; string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if _, err := strictjson.Canonical([]byte(`{"sent_at":1,"sent_at":2}`), "sent_at"); err == nil {
		t.Error("an ignored member may occur twice")
	}
}

func FuzzCanonical(f *testing.F) {
	for _, s := range []string{
		`{"a":[1,2.50,-0,3e3],"b":"\ud83d\ude00"}`,
		`{"a":1,"a":2}`,
		`"\ude00"`,
		"\"\xff\"",
		`[[[]]]`,
		`1e-400`,
		` null `,
	} {
		f.Add([]byte(s))
	}

	f.Fuzz(func(t *testing.T, text []byte) {
		got, err := strictjson.Canonical(text)
		if err != nil {
			return
		}
		if !utf8.Valid(text) || !json.Valid(text) {
			t.Fatalf("%q was accepted", text)
		}
		again, err := strictjson.Canonical(got)
		if err != nil || !bytes.Equal(again, got) {
			t.Fatalf("%q is not stable: %q, then %q %v", text, got, again, err)
		}
		if !sameJSON(t, text, got) {
			t.Fatalf("%q is not equivalent to %q", text, got)
		}
	})
}

// sameJSON compares with encoding/json, numbers by their exact value.
func sameJSON(t *testing.T, a, b []byte) bool {
	t.Helper()
	var x, y any
	for _, d := range []struct {
		text []byte
		into *any
	}{{a, &x}, {b, &y}} {
		dec := json.NewDecoder(bytes.NewReader(d.text))
		dec.UseNumber()
		if err := dec.Decode(d.into); err != nil {
			t.Fatal(err)
		}
	}

	return sameValue(x, y)
}

func sameValue(x, y any) bool {
	switch x := x.(type) {
	case json.Number:
		y, ok := y.(json.Number)
		if !ok || strings.ContainsAny(string(x), "eE") && len(x) > 6 { // big.Rat would fill the memory
			return ok
		}
		p, _ := new(big.Rat).SetString(string(x))
		q, _ := new(big.Rat).SetString(string(y))
		return p != nil && q != nil && p.Cmp(q) == 0
	case []any:
		y, ok := y.([]any)
		for i := range x {
			ok = ok && i < len(y) && sameValue(x[i], y[i])
		}
		return ok && len(x) == len(y)
	case map[string]any:
		y, ok := y.(map[string]any)
		for name := range x {
			ok = ok && sameValue(x[name], y[name])
		}
		return ok && len(x) == len(y)
	}

	return x == y
}

func BenchmarkCanonical(b *testing.B) {
	text := []byte(`{"order_id":"42","amount":3000,"currency":"USD","payment_method":"pm_1","items":[{"sku":"a","n":1},{"sku":"b","n":2}]}`)
	b.SetBytes(int64(len(text)))
	b.ReportAllocs()
	for b.Loop() {
		if _, err := strictjson.Canonical(text); err != nil {
			b.Fatal(err)
		}
	}
}
