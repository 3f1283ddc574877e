package story

import (
	"fmt"
	"slices"
	"strings"
)

// names gives derived ids the names of the story, in the order in which they
// appear: pay_7, then pay_9 for a second payment.
type names struct {
	ledger   string // what begins every name that leaves the ledger; the story leaves it out
	known    []Name
	payments int
	charges  int
	events   int // with ids of their own
	refunds  int
	// second says that there are two keys.
	second       bool
	fingerprints []string
}

func (n *names) find(id string) string {
	return first(n.known, func(k Name) bool { return k.ID == id }).Name
}

// payment names a payment and its event.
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

// event names an event whose id is not derived: ev_7a, ev_7b. Others have the name of their payment.
func (n *names) event(id string) {
	if derived, _, random := strings.Cut(id, ":SUCCEEDED:"); random && n.find(id) == "" {
		n.events++
		name := n.find(derived+":SUCCEEDED") + string(rune('a'+n.events-1))
		n.known = append([]Name{{name, id}}, n.known...) // before the id that is a part of it
	}
}

// charge and refund name what the processor has made: ch_1, re_1.
func (n *names) charge(id string) string { return n.numbered("ch", &n.charges, id) }
func (n *names) refund(id string) string { return n.numbered("re", &n.refunds, id) }

func (n *names) numbered(prefix string, count *int, id string) string {
	if n.find(id) == "" {
		*count++
		n.other(fmt.Sprintf("%s_%d", prefix, *count), id)
	}
	return n.find(id)
}

// other names something else that has a derived id.
func (n *names) other(name, id string) { n.known = append(n.known, Name{name, id}) }

// fingerprint names a request's meaning: H1, H2.
func (n *names) fingerprint(f string) string {
	if !slices.Contains(n.fingerprints, f) {
		n.fingerprints = append(n.fingerprints, f)
	}
	return fmt.Sprintf("H%d", 1+slices.Index(n.fingerprints, f))
}

// show replaces derived ids in a text by the story's names.
func (n *names) show(text string) string {
	text = strings.ReplaceAll(text, n.ledger, "")
	for _, k := range n.known {
		text = strings.ReplaceAll(text, k.ID, k.Name)
	}
	return text
}

// list is the ID chain: what the client's key, the payment, the charge and the
// event are called here, and what they are.
func (n *names) list() []Name {
	out := []Name{}
	for _, k := range n.known {
		if strings.HasPrefix(k.Name, "pay_") {
			out = append(out, k, Name{k.Name + ":charge", k.ID + ":charge"})
		}
	}
	for _, k := range n.known {
		if !strings.HasPrefix(k.Name, "pay_") {
			out = append(out, k)
		}
	}
	if n.second {
		out = append([]Name{{"K2", keyK2}}, out...)
	}
	return append([]Name{{"K1", keyK1}}, out...)
}
