package retrytype_test

import (
	"testing"

	"github.com/retryproof/retryproof/retrytype"
)

// The vectors come from Python's hashlib, base64 and uuid. If one changes, a retry that crosses the
// upgrade reaches the provider under a second key.
func TestKeyFormat_Golden(t *testing.T) {
	t.Parallel()
	const payment = "ins_f0mnapq8315dj0tx:pay_3j83z93695b1acc0adrjhfdkym0y0ezg"
	for _, c := range []struct{ name, compact, uuid string }{
		{"", "werc8gmrzge196qvyk49jvxs4g", "e3b0c442-98fc-4c14-9afb-f4c8996fb924"},
		{payment + ":charge", "52xjkbp73vczttww0a4d8tsnjm", "28bb29ae-c71e-49fd-ab9c-0288d46b3595"},
		{payment + ":cancel:refund", "mhswvw7xdxzqfhbys7sp7av1er", "a473cdf0-fd6f-4f77-857e-c9f363ab6176"},
	} {
		if got := retrytype.KeyCompact.Derive(c.name); got != c.compact {
			t.Errorf("the compact key of %q: got %s, want %s", c.name, got, c.compact)
		}
		if got := retrytype.KeyUUID.Derive(c.name); got != c.uuid {
			t.Errorf("the UUID of %q: got %s, want %s", c.name, got, c.uuid)
		}
	}
}
