package payments

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// The names in [store.Identities] that bind a database to its processor.
const (
	identityMode       = "processor mode"
	identityAccount    = "processor account"
	identityCredential = "processor credential " // followed by a psp.Account.Credential that was verified
)

// accountTimeout limits each step of [BindAccount] that calls the processor.
const accountTimeout = 5 * time.Second

// AccountPSP is a [PSP] that can identify its account.
type AccountPSP interface {
	PSP
	// Account returns the account that the credentials belong to. If the processor does not respond,
	// it returns an error and the fields other than ID.
	Account(ctx context.Context) (psp.Account, error)
}

// BindAccount ties db permanently to the processor's account and mode, or verifies that tie. Call it
// before a process serves requests or runs background work. Idempotency keys and charges belong to
// one account and mode, so with another a retry would charge again and test money would count as real.
//
// If the database or the processor has no account ID to compare, the processor must instead know a
// charge that the database records. While the processor is unreachable, only credentials that an
// earlier call has verified are accepted.
//
// Another account or mode, or a [Lister] that is denied one of its lists, returns CodeInvalid and
// changes nothing. Credentials that cannot be verified now return CodeUnavailable.
func BindAccount(ctx context.Context, db store.DB, processor AccountPSP) error {
	callCtx, cancel := context.WithTimeout(ctx, accountTimeout) //nolint:forbidigo // start-up is not simulated
	defer cancel()

	// An outage is not an error yet, because credentials that were verified before still work.
	given, unreachable := processor.Account(callCtx)

	if lister, ok := processor.(Lister); ok && unreachable == nil {
		if err := checkReads(ctx, lister); err != nil {
			return err
		}
	}

	bound, err := readBinding(ctx, db, given.Credential)
	if err != nil {
		return err
	}
	if err := bound.check(given); err != nil {
		return err
	}

	sameID := given.ID != "" && given.ID == bound.id
	if !sameID && !bound.verified {
		if unreachable != nil {
			return unverified(unreachable)
		}
		if err := bound.checkCharges(ctx, db, processor, given); err != nil {
			return err
		}
	}
	return bind(ctx, db, given)
}

// checkReads returns an error that names every list that the credentials may not read. After a restore
// or a failover, the service needs those lists to find the charges, refunds and disputes that the
// database has lost. Errors other than a denied permission are ignored, because they may be temporary.
func checkReads(ctx context.Context, lister Lister) error {
	ctx, cancel := context.WithTimeout(ctx, accountTimeout) //nolint:forbidigo // start-up is not simulated
	defer cancel()

	var denied []string
	note := func(name string, err error) {
		if retrytype.CodeOf(err) == retrytype.CodeForbidden {
			denied = append(denied, name)
		}
	}

	// The results are not used, so the interval is arbitrary. Only the permission is tested.
	from := time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)
	to := from.Add(time.Second)
	_, _, err := lister.List(ctx, from, to, "", 1)
	note("PaymentIntents", err)
	_, _, err = lister.ListRefunds(ctx, from, to, "", 1)
	note("Refunds", err)
	_, _, err = lister.ListDisputes(ctx, from, to, "", 1)
	note("Disputes", err)

	if len(denied) > 0 {
		return errs.Invalid("the processor's API key needs permission to read " + strings.Join(denied, " and "))
	}
	return nil
}

// binding is what a database knows about its processor. mode and id are empty until they are known.
type binding struct {
	mode, id string
	verified bool // the credentials in question have been verified before
}

func readBinding(ctx context.Context, db store.DB, credential string) (binding, error) {
	mode, err := store.Identity(ctx, db, identityMode)
	if err != nil {
		return binding{}, err
	}
	id, err := store.Identity(ctx, db, identityAccount)
	if err != nil {
		return binding{}, err
	}
	verified, err := store.Identity(ctx, db, identityCredential+credential)
	if err != nil {
		return binding{}, err
	}
	return binding{mode: mode, id: id, verified: verified != ""}, nil
}

// check returns an error if the mode or the account ID is known on both sides and differs.
func (b binding) check(given psp.Account) error {
	otherMode := b.mode != "" && b.mode != given.Mode
	bothIdentified := b.id != "" && given.ID != ""
	otherAccount := bothIdentified && b.id != given.ID
	if otherMode || otherAccount {
		return b.mismatch(given, "")
	}
	return nil
}

// mismatch returns the error for credentials of another account or mode than b. evidence, which may
// be empty, is appended to the message.
func (b binding) mismatch(given psp.Account, evidence string) error {
	describe := func(id, mode string) string {
		return fmt.Sprintf("%s (%s mode)", cmp.Or(id, "an unidentified account"), cmp.Or(mode, "unknown"))
	}
	return &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeInvalid,
		Message: "the database belongs to " + describe(b.id, b.mode) +
			", but the processor's API key is for " + describe(given.ID, given.Mode) + evidence,
		Hint: "use a key of the same processor account and mode, or a new database",
	}
}

func unverified(cause error) error {
	return retrytype.Reject(retrytype.CodeUnavailable,
		"cannot verify the account of a new processor API key", cause)
}

// checkCharges verifies that the given credentials are for the database's processor account, when
// account IDs cannot show that. The processor must know one of the database's first five charges. Any
// one is enough, because an operator may have mistyped the ID of another. A database without charges
// accepts the account, unless it is already bound to an account ID.
func (b binding) checkCharges(ctx context.Context, db store.DB, processor PSP, given psp.Account) error {
	first, err := NewReader(db).Payments(ctx, Query{Limit: 500})
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, accountTimeout) //nolint:forbidigo // start-up is not simulated
	defer cancel()

	const sample = 5
	var missing []string
	for _, p := range first {
		if p.ChargeID == "" || len(missing) == sample {
			continue
		}
		switch _, err := (escapingPSP{processor}).Retrieve(ctx, p.ChargeID); {
		case err == nil:
			return nil
		case !errs.IsNotFound(err):
			return unverified(err)
		}
		missing = append(missing, p.ChargeID)
	}

	switch {
	case len(missing) > 0:
		return b.mismatch(given, ", which has no charge "+missing[0])
	case b.id != "":
		return b.mismatch(given, "")
	}
	return nil
}

// bind stores the processor's mode and account ID in db, unless db already has them, and records the
// credentials as verified. store.Identify keeps the first value written and returns it. So of two
// processes that start together with different accounts, the second gets an error.
func bind(ctx context.Context, db store.DB, given psp.Account) (err error) {
	var stored binding
	if stored.mode, err = store.Identify(ctx, db, identityMode, given.Mode); err != nil {
		return err
	}
	if stored.mode == given.Mode && given.ID != "" {
		if stored.id, err = store.Identify(ctx, db, identityAccount, given.ID); err != nil {
			return err
		}
	}
	if err := stored.check(given); err != nil {
		return err
	}
	if given.Credential == "" {
		return nil
	}

	// A read-only database must not stop the start. If this row is not written, the next process to
	// start verifies the credentials again.
	_, _ = store.Identify(ctx, db, identityCredential+given.Credential, "verified")
	return nil
}
