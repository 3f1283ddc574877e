package payments

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// An operation's reply starts with the processor's ID of the charge or refund. An operator enters
// only that ID. A reply that comes from the processor's own record continues with replySeparator,
// which an escaped ID cannot contain, and then with the reason if a refund was returned.
const replySeparator = "\x00"

// VerifiedReply returns the reply for the successful charge or refund with the processor's ID ref.
// The caller must have matched the processor's record to the request.
func VerifiedReply(ref string) string { return ref + replySeparator }

// success returns the operation's reply for a successful record. The reply holds the processor's ID.
// For a refund that the bank has already returned, the bank's reason follows. The commit then books the
// refund and its reversal together, so the refund never appears to have reached the buyer.
func (r Record) success() string {
	if !r.returned {
		return VerifiedReply(r.Ref)
	}
	return VerifiedReply(r.Ref) + cmp.Or(r.Code, "unknown")
}

// referenceOf returns the processor's ID in an operation's reply.
func referenceOf(reply string) string {
	ref, _, _ := strings.Cut(reply, replySeparator)
	return ref
}

// checkReply checks the processor's ID that an operator has entered to resolve t as successful. It
// retrieves that charge or refund, and returns an error if it cannot be t's. With another order's
// charge, a later refund would go to the wrong buyer. A reply that contains replySeparator was built
// from the processor's own record, and needs no check.
func (o *Operation) checkReply(t Transfer, reply string) error {
	ref, _, verified := strings.Cut(reply, replySeparator)
	if verified {
		return nil
	}
	if ref == t.ChargeID {
		return errors.New("this is the ID of the charge; enter that of the refund, such as re_…")
	}

	ctx, cancel := o.s.deps.Clock.WithTimeout(context.Background(), o.s.config.Deadline)
	defer cancel()
	named, err := o.retrieve(ctx, ref)
	if errs.IsNotFound(err) {
		return fmt.Errorf("the processor has no %s with the ID %s; copy the ID from its dashboard", o.Kind, ref)
	}
	if err != nil {
		return fmt.Errorf("%s cannot be checked at the processor; try again later: %w", ref, err)
	}

	switch {
	case named.State != retrytype.StateSucceeded:
		return fmt.Errorf("%s is %s at the processor", ref, PublicState(named.State))
	case named.Reference == o.s.Reference(t.ID()):
		return nil // an operator may accept a different amount
	case named.Reference != "":
		return fmt.Errorf("%s belongs to %s, not to this %s", ref, named.Reference, o.Kind)
	case t.RefundID != "":
		return fmt.Errorf("%s was made outside this service, and is booked separately; "+
			"if it replaces this refund, resolve this refund as VOID", ref)
	case named.Amount != t.Amount || named.Currency != t.Currency:
		return fmt.Errorf("%s was made outside this service, and for another amount: %s",
			ref, o.s.deps.Currencies.Format(named.Amount, named.Currency))
	}
	return nil
}
