package retrytype_test

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/binary"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/retrytype"
)

const k1 = retrytype.Key("0192f0c4-5b7e-7c1a-9d3e-2f4b8a6c1e07")

var story = retrytype.Scope{Endpoint: "payments", Caller: "u1", Key: k1}

// sum computes the documented digest from its description: SHA-256 over parts,
// each behind its length as eight big-endian bytes, the first 160 bits in
// Crockford's alphabet.
func sum(kind string, parts ...string) string {
	var all []byte
	for _, p := range append([]string{kind}, parts...) {
		all = binary.BigEndian.AppendUint64(all, uint64(len(p)))
		all = append(all, p...)
	}
	full := sha256.Sum256(all)
	standard := base32.StdEncoding.EncodeToString(full[:20])
	return strings.Map(func(r rune) rune {
		return rune("0123456789abcdefghjkmnpqrstvwxyz"[strings.IndexRune("ABCDEFGHIJKLMNOPQRSTUVWXYZ234567", r)])
	}, standard)
}

func TestDerive_Golden(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		got      string
		golden   string
		computed string
	}{
		{"no parts", string(retrytype.Derive("x")), "x_0a7gvxdrb5qvsm8cjwgbf93r9y77w17p", "x_" + sum("x")},
		{"two parts", string(retrytype.Derive("order", "shop", "42")), "order_23hnqxdfpgdwrb0gwbw4nxdgr59qj49f", "order_" + sum("order", "shop", "42")},
		{"empty parts", string(retrytype.Derive("order", "", "")), "order_dp618cf4w13v41eft1qj4rz4zesj0ttb", "order_" + sum("order", "", "")},
		{"any bytes", string(retrytype.Derive("x", "\xff\x00", "é")), "x_1qbaedysqkt8yp3zjds4wd4eweyyecze", "x_" + sum("x", "\xff\x00", "é")},
		{"payment", string(deriveScoped("pay", story)), "pay_3j83z93695b1acc0adrjhfdkym0y0ezg", "pay_" + sum("pay", "payments", "u1", string(k1))},
		{"effect", string(deriveScoped("effect", story)), "effect_ceb8dcxn4z7vgd9n40r3r7563h97fjj8", "effect_" + sum("effect", "payments", "u1", string(k1))},
		{"scope", string(deriveScoped("scope", story)), "scope_76tm8nmtepk5smqppqae6eh987sdf22g", "scope_" + sum("scope", "payments", "u1", string(k1))},
		{"processor key", deriveScoped("pay", story).Sub("charge"), "pay_3j83z93695b1acc0adrjhfdkym0y0ezg:charge", "pay_" + sum("pay", "payments", "u1", string(k1)) + ":charge"},
		{"second attempt", retrytype.ID("pay_7").Sub("attempt-2", "psp_b"), "pay_7:attempt-2:psp_b", "pay_7:attempt-2:psp_b"},
		{"refund", retrytype.ID("pay_7").Sub("cancel", "refund"), "pay_7:cancel:refund", "pay_7:cancel:refund"},
		{"event", retrytype.ID("pay_7").Sub("SUCCEEDED"), "pay_7:SUCCEEDED", "pay_7:SUCCEEDED"},
	} {
		if c.got != c.golden {
			t.Errorf("%s: got %s, want %s", c.name, c.got, c.golden)
		}
		if c.got != c.computed {
			t.Errorf("%s: got %s, want %s as computed from the description", c.name, c.got, c.computed)
		}
	}
}

func TestDerive_DistinguishesScopes(t *testing.T) {
	t.Parallel()
	scopes := []retrytype.Scope{
		{Endpoint: "payments", Caller: "u1:x", Key: "k"},
		{Endpoint: "payments", Caller: "u1", Key: "x:k"},
		{Endpoint: "payments:u1", Caller: "x", Key: "k"},
		{Endpoint: "paymentsu1", Caller: "x", Key: "k"},
		{Endpoint: "payments", Caller: "", Key: "u1xk"},
		{Endpoint: "", Caller: "paymentsu1", Key: "xk"},
		{Endpoint: "payments", Caller: "u1x", Key: "k"},
		{Endpoint: "payments", Caller: "u1", Key: "xk"},
		{Endpoint: "payments", Caller: "u1\x00", Key: "xk"},
		{Endpoint: "payments", Caller: "u1", Key: "\x00xk"},
		{Endpoint: "payments", Caller: "u1\x00\x00\x00\x00\x00\x00\x00\x02xk", Key: ""},
		{Endpoint: "POST /payments/pay_7/refund", Caller: "u1", Key: "k"},
		{Endpoint: "POST /orders/{id}/cancel#1", Caller: "u1", Key: "k"},
		{Endpoint: "POST /orders/{id}/cancel#2", Caller: "u1", Key: "k"},
		{Endpoint: "POST /payments?dry=1", Caller: "u1", Key: "k"},
		{Endpoint: "POST /payments", Caller: "u1", Key: "k"},
		{Endpoint: "POST /payments", Caller: "u2", Key: "k"},
	}
	seen := map[string]retrytype.Scope{}
	for _, s := range scopes {
		for _, id := range []string{string(deriveScoped("scope", s)), string(deriveScoped("pay", s)), deriveScoped("pay", s).Sub("charge")} {
			if other, taken := seen[id]; taken {
				t.Errorf("%#v and %#v share %s", s, other, id)
			}
			seen[id] = s
		}
	}
	if got, want := len(seen), 3*len(scopes); got != want {
		t.Errorf("got %d ids, want %d", got, want)
	}
}

func TestDerive_KeepsPartBoundaries(t *testing.T) {
	t.Parallel()
	lists := [][]string{{}, {""}, {"", ""}, {"ab"}, {"a", "b"}, {"", "ab"}, {"ab", ""}, {"a:b"}, {"a", ":b"}, {"a:", "b"}}
	seen := map[retrytype.ID][]string{}
	for _, parts := range lists {
		id := retrytype.Derive("x", parts...)
		if other, taken := seen[id]; taken {
			t.Errorf("%q and %q share %s", parts, other, id)
		}
		seen[id] = parts
	}
	if a, b := retrytype.Derive("x", "y", "z"), retrytype.Derive("xy", "z"); strings.TrimPrefix(string(a), "x_") == strings.TrimPrefix(string(b), "xy_") {
		t.Error("the kind runs into the first part")
	}
}

func TestSub_RejectsAmbiguousParts(t *testing.T) {
	t.Parallel()
	for _, parts := range [][]string{{""}, {"a", ""}, {"a:b"}, {"a", ":"}} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("Sub(%q) did not panic", parts)
				}
			}()
			retrytype.ID("pay_7").Sub(parts...)
		}()
	}
}

func FuzzDerive(f *testing.F) {
	f.Add("u1:x", "k", "u1", "x:k")
	f.Add("", "ab", "a", "b")
	f.Add("a", "b", "a", "b")
	f.Fuzz(func(t *testing.T, a, b, c, d string) {
		same := a == c && b == d
		first := retrytype.Scope{Endpoint: "e", Caller: a, Key: retrytype.Key(b)}
		second := retrytype.Scope{Endpoint: "e", Caller: c, Key: retrytype.Key(d)}
		if got := deriveScoped("scope", first) == deriveScoped("scope", second); got != same {
			t.Errorf("(%q, %q) and (%q, %q): got one id %v, want %v", a, b, c, d, got, same)
		}
		if got, want := string(retrytype.Derive("pay", "e", a, b)), "pay_"+sum("pay", "e", a, b); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

func deriveScoped(kind string, s retrytype.Scope) retrytype.ID {
	return retrytype.Derive(kind, s.Endpoint, s.Caller, string(s.Key))
}
