package httpapi

import (
	"cmp"
	_ "embed"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
)

var (
	//go:embed console/payments.html
	listTemplate string
	//go:embed console/payment.html
	paymentTemplate string
	//go:embed console/refund.html
	refundTemplate string
	//go:embed console/keep.html
	keepTemplate string
	//go:embed console/reconcile.html
	reconcileTemplate string
)

// Console returns the operator console and its API: [admin.Admin.Handler] with the payment pages
// and the dead letters of the webhooks to merchants. Call it once, before [payments.System.Run].
func (s *Server) Console(config admin.Config) (http.Handler, error) {
	config.Extensions = slices.Concat(config.Extensions, []admin.Extension{
		{Name: "payments", Title: "Payments", Template: listTemplate, Load: s.loadPayments, Search: s.searchItems, Attention: s.refundsDue},
		{Name: "payment", Title: "Payment", Template: paymentTemplate, Load: s.loadPayment, Detail: true},
		{Name: "refund", Title: "Refund", Template: refundTemplate, Load: s.confirmRefund, Run: s.submitRefund, Unlisted: true},
		{Name: "keep", Title: "Keep without a refund", Template: keepTemplate, Load: s.confirmKeep, Run: s.submitKeep, Unlisted: true},
		{Name: "reconcile", Title: "Reconcile", Template: reconcileTemplate, Load: s.showProgress, Run: s.reconcilePeriod},

		// This is the second button of the page above. It has its own name for the audit log and the API.
		{Name: "replay", Title: "Reconcile", Template: reconcileTemplate, Load: s.showProgress, Run: s.replayPeriod, Unlisted: true},
	})
	config.Home = cmp.Or(config.Home, "payments")
	if config.Advise == nil {
		config.Advise = s.adviseConflict
	}

	return admin.New(s.client).Handler(config)
}

// formatter is embedded in the data of a page, for its template.
type formatter struct{ currencies psp.Currencies }

func (s *Server) formatter() formatter { return formatter{s.deps.Currencies} }

func (f formatter) Money(amount int64, currency string) string {
	return f.currencies.Format(amount, currency)
}

func (f formatter) Decimal(amount int64, currency string) string {
	return f.currencies.Decimal(amount, currency)
}

// Text removes the invisible characters with which a buyer's text could disguise its surroundings.
func (formatter) Text(text string) string { return conv.Printable(text) }

// checkParameters rejects a parameter that is repeated or not among known. A misspelled filter would
// otherwise show a list that only looks filtered.
func checkParameters(query url.Values, known ...string) error {
	for _, name := range slices.Sorted(maps.Keys(query)) {
		if !slices.Contains(known, name) {
			return errs.Invalid("the parameter " + quoted(name) + " is unknown; use " + strings.Join(known, ", "))
		}
		if len(query[name]) > 1 {
			return errs.Invalid("the parameter " + quoted(name) + " may appear only once")
		}
	}
	return nil
}

// quoted returns the start of an operator's input, for an error message.
func quoted(text string) string { return fmt.Sprintf("%.40q", text) }
