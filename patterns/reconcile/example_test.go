package reconcile_test

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/retrytype"
)

// Compare one day's records and resolve the unknown outcomes that are final at the provider.
func ExampleRun() {
	ours, theirs := &books{}, &books{}
	ours.add("pay_1", "ch_1", retrytype.StateSucceeded, time.Hour)
	theirs.add("pay_1", "ch_1", retrytype.StateSucceeded, time.Hour)
	ours.add("pay_2", "", retrytype.StateUnknown, 2*time.Hour)
	theirs.add("pay_2", "ch_2", retrytype.StateSucceeded, 2*time.Hour)
	ours.add("pay_3", "", retrytype.StateUnknown, 3*time.Hour)
	theirs.add("", "ch_4", retrytype.StateSucceeded, 4*time.Hour)

	r, err := reconcile.Run(
		context.Background(),
		ours,
		theirs,
		start,
		start.Add(24*time.Hour),
		reconcile.Config{Settle: true},
	)
	if err != nil {
		fmt.Println(err)
		return
	}
	if err := r.WriteText(os.Stdout); err != nil {
		fmt.Println(err)
	}

	// Output:
	// 2026-03-01T12:00:00Z to 2026-03-02T12:00:00Z: 3 local, 3 remote, 3 different, 1 resolved
	// kind           reference  remote              local             detail
	// missing-local             SUCCEEDED 3000 USD  –                 operation ch_4 for 3000 USD succeeded at the provider but has no local record
	// resolved       pay_2      SUCCEEDED 3000 USD  UNKNOWN 3000 USD  the operation is UNKNOWN locally but SUCCEEDED at the provider
	// unresolved     pay_3      –                   UNKNOWN 3000 USD  the operation is UNKNOWN locally; the provider lists no outcome, which is not proof of failure
}
