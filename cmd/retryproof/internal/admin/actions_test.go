package admin

import (
	"strings"
	"testing"

	"github.com/retryproof/retryproof/admin"
)

func TestUnfinished_WarnsOfAnEffectOnlyIfUnconfirmed(t *testing.T) {
	t.Parallel()

	for _, status := range []admin.ActionStatus{admin.Failed, admin.Unconfirmed, admin.Queued} {
		err := unfinished([]admin.Action{{Status: admin.Done}, {Status: status}})
		if err == nil {
			t.Fatalf("%s: got no error", status)
		}

		warns := strings.Contains(err.Error(), "may have taken effect")
		if warns != (status == admin.Unconfirmed) {
			t.Errorf("%s: got %q", status, err)
		}
	}
}
