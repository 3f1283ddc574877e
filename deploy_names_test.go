package retryproof_test

import (
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

type intOperation = retryproof.Operation[store.DB, int, int, int]

func TestDefine_RenamedServiceNeverCallsAgain(t *testing.T) {
	t.Parallel()
	a, calls := newApp(t), 1
	a.must(errOf(counted(a, "charge", &calls, intOperation{}).Do(t.Context(), scope, 1)))

	renamed := a.replica(func(c *retryproof.Config) { c.Service = "store" })
	_, err := counted(renamed, "charge", &calls, intOperation{}).Do(t.Context(), scope, 1)
	equal(t, "calls", calls, 2)
	a.wantError(err, retrytype.Unknown, retrytype.CodeUnavailable)

	unrelated := a.replica(func(c *retryproof.Config) { c.Service = "mail" })
	a.must(errOf(counted(unrelated, "send", &calls, intOperation{}).Do(t.Context(), scope, 1)))

	declared := a.replica(func(c *retryproof.Config) { c.Service, c.OtherServices = "store", []string{a.Config().Service} })
	a.must(errOf(counted(declared, "charge", &calls, intOperation{}).Do(t.Context(), scope, 1)))

	// The first service need not declare the second.
	a.must(errOf(counted(a.replica(), "charge", &calls, intOperation{}).Do(t.Context(), scope, 1)))
	equal(t, "calls", calls, 4)
}

func TestDefine_UndeclaredRenameOpensOneConflict(t *testing.T) {
	t.Parallel()
	a, calls := newApp(t), 1
	a.must(errOf(counted(a, "charge", &calls, intOperation{}).Do(t.Context(), scope, 1)))

	b := a.replica()
	counted(b, "pay", &calls, intOperation{})
	for range 2 {
		b.wantError(errOf(b.step("recover:pay")), retrytype.Unknown, retrytype.CodeUnavailable)
	}

	stats, err := a.Stats(t.Context())
	a.must(err)
	equal(t, "conflicts that another process sees", stats.Conflicts, 1)
}
