package codec_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/internal/codec"
)

// login masks its password, if it has one. Its other fields do not come back equal.
type login struct {
	Password string
	At       time.Time
	Labels   map[string]string
	Attempts *int
}

func (l login) MarshalJSON() ([]byte, error) {
	type plain login
	if l.Password != "" {
		l.Password = "***"
	}
	return json.Marshal(plain(l))
}

// shyCard masks its number unless Reveal is set.
type shyCard struct {
	Number        string
	Valid, Reveal bool
}

func (c shyCard) MarshalJSON() ([]byte, error) {
	type plain shyCard
	c.Number = strings.ReplaceAll(c.Number, " ", "")
	if c.Valid && !c.Reveal {
		c.Number = "****"
	}
	return json.Marshal(plain(c))
}

// shyWallet masks the numbers of the cards that do not set Reveal.
type shyWallet []struct {
	Number string
	Reveal bool
}

func (w shyWallet) MarshalJSON() ([]byte, error) {
	if w[0].Reveal {
		return json.Marshal([]map[string]any{{"Number": w[0].Number, "Reveal": true}})
	}
	return []byte(`[{"Number":"****"}]`), nil
}

// order has a marshal method that masks nothing itself.
type order struct {
	Card  *shyCard
	Cards []*shyCard
	Memos []memo
}

func (o order) MarshalJSON() ([]byte, error) {
	type plain order
	return json.Marshal(plain(o))
}

// labeledCard keeps its number, and adds a masked copy for display.
type labeledCard struct {
	Number, Label string
	At            time.Time
}

func (c labeledCard) MarshalJSON() ([]byte, error) {
	type plain labeledCard
	c.Label = "**** " + c.Number[len(c.Number)-4:]
	return json.Marshal(plain(c))
}

// memo masks its text only if Private is set.
type memo struct {
	Text    string
	Private bool
	At      time.Time
}

func (m memo) MarshalJSON() ([]byte, error) {
	type plain memo
	m.Text = strings.TrimSpace(m.Text)
	if m.Private {
		m.Text = "[private]"
	}
	return json.Marshal(plain(m))
}

// checkStored checks value against what its encoding gives back.
func checkStored[T any](t *testing.T, value T) error {
	t.Helper()
	data, err := json.Marshal(value)
	if err != nil {
		t.Fatal(err)
	}
	var decoded T
	if err := json.Unmarshal(data, &decoded); err != nil {
		t.Fatal(err)
	}
	return codec.CheckUnmasked(&value, &decoded)
}

func TestCheckUnmasked_RejectsOnlyTextThatTheInputLoses(t *testing.T) {
	t.Parallel()
	const number = "4242 4242 4242 4242"
	now := time.Now()
	shown, hidden := &shyCard{Number: number, Valid: true, Reveal: true}, &shyCard{Number: number, Valid: true}

	for name, test := range map[string]struct {
		err    error
		masked string
	}{
		"no password, and a time":    {checkStored(t, login{At: now}), ""},
		"no password, and a map":     {checkStored(t, login{Labels: map[string]string{"via": "app"}}), ""},
		"no password, and a pointer": {checkStored(t, login{Attempts: new(1)}), ""},
		"no password, in a list":     {checkStored(t, []login{{At: now}}), ""},
		"a password":                 {checkStored(t, login{Password: "hunter2", At: now}), "input.Password,"},

		"a label": {checkStored(t, labeledCard{Number: number, At: now}), ""},

		"not private":          {checkStored(t, memo{Text: "hello", At: now}), ""},
		"not private, trimmed": {checkStored(t, memo{Text: " hello ", At: now}), ""},
		"private":              {checkStored(t, memo{Text: "hello", Private: true}), "input.Text,"},

		"revealed":               {checkStored(t, shyCard{Number: number, Valid: true, Reveal: true}), ""},
		"not revealed":           {checkStored(t, shyCard{Number: number, Valid: true}), "input.Number,"},
		"not revealed in a list": {checkStored(t, shyWallet{{Number: number}}), "input.Number,"},

		"revealed in a list":            {checkStored(t, shyWallet{{Number: number, Reveal: true}}), ""},
		"revealed behind pointers":      {checkStored(t, order{Card: shown, Cards: []*shyCard{nil, shown}}), ""},
		"not private in a list":         {checkStored(t, order{Memos: []memo{{Text: "hello"}}}), ""},
		"not revealed behind a pointer": {checkStored(t, order{Card: hidden}), "input.Card.Number,"},
		"one of two not revealed":       {checkStored(t, order{Cards: []*shyCard{shown, hidden}}), "input.Cards.Number,"},
	} {
		if (test.err != nil) != (test.masked != "") || test.err != nil && !strings.Contains(test.err.Error(), test.masked) {
			t.Errorf("%s: got %v, want a mask at %q", name, test.err, test.masked)
		}
	}
}
