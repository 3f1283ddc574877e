package core_test

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/core"
)

// led is a fixed ledger: the vectors below must never change, since a processor, a queue
// and a phone remember names of this form.
const led = core.InstallationID("ins_f0mnapq8315dj0tx")

// case 58
func TestNamesOutsideNeverChange(t *testing.T) {
	t.Parallel()
	if got := core.NewInstallationID("00000000000000010000000000000002"); got != led {
		t.Errorf("the id of a fixed token: got %s, want %s", got, led)
	}
	if got, want := string(led), "ins_"+sum("led", "00000000000000010000000000000002")[:16]; got != want {
		t.Errorf("got %s, want %s as computed from the description", got, want)
	}
	pay := core.DeriveScoped("pay", story)
	for _, c := range []struct{ name, got, want string }{
		{"payment", led.Name(string(pay)), "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg"},
		{"charge", led.Name(pay.Sub("charge")), "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg:charge"},
		{"event", led.Name(pay.Sub("SUCCEEDED")), "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg:SUCCEEDED"},
		{"cancel", led.Name(pay.Sub("cancel", "refund")), "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg:cancel:refund"},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, c.got, c.want)
		}
		if id, inside, ok := core.CutInstallation(c.got); !ok || id != led || id.Name(inside) != c.got {
			t.Errorf("%s: got %q, %q, %v, want it taken apart", c.name, id, inside, ok)
		}
	}
	if got := len(led.Name("")); got != core.InstallationPrefixBytes {
		t.Errorf("got %d bytes more, want %d", got, core.InstallationPrefixBytes)
	}
}

func TestANameWithoutALedgerIsNeverMade(t *testing.T) {
	t.Parallel()
	for _, id := range []core.InstallationID{"", "ins_", led[:19], led + "0", "LED" + led[3:], led[:19] + ":", "pay_" + led[4:]} {
		func() {
			defer func() {
				if recover() == nil {
					t.Errorf("%q made a name", id)
				}
			}()
			id.Name("pay_7")
		}()
	}
}

// FuzzCutInstallation: whatever the outside sends is either a name that a ledger has made, and
// then exactly that, or no ledger's.
func FuzzCutInstallation(f *testing.F) {
	for _, name := range []string{"", "pay_7", "ins_f0mnapq8315dj0tx", "ins_f0mnapq8315dj0tx:", "ins_f0mnapq8315dj0tx:a:b", "ins_wf5p1wn0ej1bw7mu:a", ":led"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		l, inside, ok := core.CutInstallation(name)
		if ok && l.Name(inside) != name || !ok && (l != "" || inside != "") {
			t.Errorf("%q: got %q, %q, %v", name, l, inside, ok)
		}
		if whole, again, ok := core.CutInstallation(led.Name(name)); !ok || whole != led || again != name {
			t.Errorf("%q of a ledger: got %q, %q, %v", name, whole, again, ok)
		}
		if strings.Contains(string(l), ":") {
			t.Errorf("%q: got a ledger with a ':'", l)
		}
	})
}
