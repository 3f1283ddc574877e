package push_test

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

func TestShortID_IsStableAndDistinct(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("x", 70)
	seen := map[string]string{}
	for _, id := range []string{"", "pay_7", "pay_8", "ins_1:pay_7", "ins_1:pay_8", long + "1", long + "2", "ä"} {
		got := push.ShortID(id, 32)
		if other, taken := seen[got]; taken {
			t.Errorf("%q and %q are both %q", id, other, got)
		}
		if seen[got] = id; len(got) > 32 || got != push.ShortID(id, 32) {
			t.Errorf("%q: got %q, want a stable ID of at most 32 bytes", id, got)
		}
	}

	if got := push.ShortID("pay_7", 32); got != "pay_7" {
		t.Errorf("got %q, want the ID unchanged", got)
	}
}

func encoded(n push.Notification) ([]byte, error) { return json.Marshal(n) }

func TestFit_RejectsOversizedTitle(t *testing.T) {
	t.Parallel()
	_, err := push.Fit(push.Notification{Title: strings.Repeat("x", 300), Body: "y"}, 200, encoded)
	if retrytype.OutcomeOf(err) != retrytype.NotDone ||
		retrytype.CodeOf(err) != retrytype.CodeInvalid || errors.Is(err, push.ErrGone) {
		t.Errorf("got %v, want NotDone with CodeInvalid", err)
	}
}

func FuzzFit(f *testing.F) {
	f.Add("30.00 USD for order 42", 200)
	f.Add(strings.Repeat("€\x00\"", 400), 300)
	f.Fuzz(func(t *testing.T, body string, maxBytes int) {
		data, err := push.Fit(push.Notification{Title: "Paid", Body: body}, maxBytes, encoded)
		if err != nil {
			if maxBytes > 100 {
				t.Errorf("got %v, want the title at least", err)
			}
			return
		}

		var got push.Notification
		if err := json.Unmarshal(data, &got); err != nil || len(data) > maxBytes || !utf8.ValidString(got.Body) {
			t.Errorf("got %d bytes, %q, %v", len(data), data, err)
		}
		if kept, cut := strings.CutSuffix(got.Body, "…"); cut && utf8.ValidString(body) &&
			got.Body != body && !strings.HasPrefix(strings.ReplaceAll(body, "\x00", ""), kept) {
			t.Errorf("got %q, want the beginning of %q", got.Body, body)
		}
	})
}
