package story

import (
	"fmt"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// names assigns short display names to the long IDs in a scenario's output, in order of appearance:
// pay_7 for the first payment, pay_9 for the second.
type names struct {
	prefix   string // database-specific prefix of IDs sent to providers; omitted from the output
	known    []Name
	payments int
	charges  int
	events   int // number of outbox events with a random ID that have been given a display name
	refunds  int
	// second reports whether the scenario also uses a second idempotency key, displayed as K2.
	second       bool
	fingerprints []string
}

func (n *names) find(id string) string {
	return first(n.known, func(k Name) bool { return k.ID == id }).Name
}

// payment returns the display name, such as pay_7, for a payment ID. On first use it also names the
// payment's SUCCEEDED event, such as ev_7.
func (n *names) payment(id string) string {
	if name := n.find(id); name != "" {
		return name
	}
	name := fmt.Sprintf("pay_%d", 7+2*n.payments)
	n.payments++
	event := "ev_" + strings.TrimPrefix(name, "pay_")
	n.known = append(n.known, Name{event, id + ":SUCCEEDED"}, Name{name, id})
	return name
}

// event assigns the next display name (ev_7a, ev_7b and so on) to an outbox event ID that has a
// random suffix. IDs without one are named by [names.payment] instead.
func (n *names) event(id string) {
	if derived, _, random := strings.Cut(id, ":SUCCEEDED:"); random && n.find(id) == "" {
		n.events++
		name := n.find(derived+":SUCCEEDED") + string(rune('a'+n.events-1))

		// [names.show] replaces IDs in the order of n.known. This ID goes first, because it starts with
		// the event's ID without the suffix, which would otherwise be replaced inside it.
		n.known = append([]Name{{name, id}}, n.known...)
	}
}

// charge and refund return the display name for the ID of a provider's charge or refund, such as
// ch_1 or re_1.
func (n *names) charge(id string) string { return n.numbered("ch", &n.charges, id) }
func (n *names) refund(id string) string { return n.numbered("re", &n.refunds, id) }

// numbered returns the display name of id. On first use, it increments *count and names id after
// it, as in ch_1.
func (n *names) numbered(prefix string, count *int, id string) string {
	if n.find(id) == "" {
		*count++
		n.register(fmt.Sprintf("%s_%d", prefix, *count), id)
	}
	return n.find(id)
}

// register assigns the given display name to id.
func (n *names) register(name, id string) { n.known = append(n.known, Name{name, id}) }

// fingerprint returns the display name of a request fingerprint: H1 for the first distinct one, H2
// for the second, and so on.
func (n *names) fingerprint(f string) string {
	if !slices.Contains(n.fingerprints, f) {
		n.fingerprints = append(n.fingerprints, f)
	}
	return fmt.Sprintf("H%d", 1+slices.Index(n.fingerprints, f))
}

// show replaces the real IDs in text with display names.
func (n *names) show(text string) string {
	text = strings.ReplaceAll(text, n.prefix, "")
	for _, k := range n.known {
		text = strings.ReplaceAll(text, k.ID, k.Name)
	}
	return text
}

// key returns the display form of a provider's idempotency key: the ID that it derives from and the call,
// such as pay_7:charge.
func (n *names) key(key string) string {
	for _, k := range n.known {
		if key != "" && key == n.providerKey(k.ID) {
			return k.Name + choose(strings.HasPrefix(k.ID, "ref_"), ":refund", ":charge")
		}
	}
	return n.show(key)
}

// providerKey returns the idempotency key that the provider receives for the payment or refund id.
func (n *names) providerKey(id string) string {
	installation, _, _ := retrytype.CutInstallation(n.prefix)
	return installation.ProviderKey(retrytype.ID(id), retrytype.KeyCompact)
}

// list returns all display names with their IDs: keys first, then payments, then the rest.
func (n *names) list() []Name {
	keys := []Name{{"K1", keyK1}}
	if n.second {
		keys = append(keys, Name{"K2", keyK2})
	}

	var payments, rest []Name
	for _, k := range n.known {
		if strings.HasPrefix(k.ID, "pay_") && strings.HasPrefix(k.Name, "pay_") {
			payments = append(payments, k, Name{k.Name + ":charge", n.providerKey(k.ID)})
		} else {
			rest = append(rest, k)
		}
	}
	return slices.Concat(keys, payments, rest)
}
