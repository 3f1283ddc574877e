package retrytype_test

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// The values derived from this ID must never change, because providers and brokers store them.
const installation = retrytype.InstallationID("ins_f0mnapq8315dj0tx")

func TestInstallationID_Golden(t *testing.T) {
	t.Parallel()
	if got := core.NewInstallationID("00000000000000010000000000000002"); got != installation {
		t.Errorf("the id of a fixed token: got %s, want %s", got, installation)
	}
	if got, want := string(installation), "ins_"+sum("led", "00000000000000010000000000000002")[:16]; got != want {
		t.Errorf("got %s, want %s as computed from the description", got, want)
	}
	pay := deriveScoped("pay", story)
	for _, c := range []struct{ name, got, want string }{
		{"payment", installation.Name(string(pay)), "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg"},
		{"charge", installation.Name(pay.Sub("charge")), "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg:charge"},
		{"event", installation.Name(pay.Sub("SUCCEEDED")), "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg:SUCCEEDED"},
		{"cancel", installation.Name(pay.Sub("cancel", "refund")), "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg:cancel:refund"},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, c.got, c.want)
		}
		if id, inside, ok := retrytype.CutInstallation(c.got); !ok || id != installation || id.Name(inside) != c.got {
			t.Errorf("%s: got %q, %q, %v, want it taken apart", c.name, id, inside, ok)
		}
	}
	if got := len(installation.Name("")); got != len("ins_0123456789abcdef:") {
		t.Errorf("got %d bytes more, want %d", got, len("ins_0123456789abcdef:"))
	}
}

func TestInstallationID_InvalidPanics(t *testing.T) {
	t.Parallel()
	for _, id := range []retrytype.InstallationID{"", "ins_", installation[:19], installation + "0", "LED" + installation[3:], installation[:19] + ":", "pay_" + installation[4:]} {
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

// Any input either round-trips exactly or is rejected.
func FuzzCutInstallation(f *testing.F) {
	for _, name := range []string{"", "pay_7", "ins_f0mnapq8315dj0tx", "ins_f0mnapq8315dj0tx:", "ins_f0mnapq8315dj0tx:a:b", "ins_wf5p1wn0ej1bw7mu:a", ":led"} {
		f.Add(name)
	}
	f.Fuzz(func(t *testing.T, name string) {
		l, inside, ok := retrytype.CutInstallation(name)
		if ok && l.Name(inside) != name || !ok && (l != "" || inside != "") {
			t.Errorf("%q: got %q, %q, %v", name, l, inside, ok)
		}
		if whole, again, ok := retrytype.CutInstallation(installation.Name(name)); !ok || whole != installation || again != name {
			t.Errorf("%q with an installation ID: got %q, %q, %v", name, whole, again, ok)
		}
		if strings.Contains(string(l), ":") {
			t.Errorf("%q: got an installation ID with a ':'", l)
		}
	})
}
