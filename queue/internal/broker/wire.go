package broker

import (
	"crypto/sha256"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// HeaderRoom is the number of bytes of a broker's message size limit that a driver reserves for
// metadata. queue.Features.MaxMessageBytes promises room for 3,000 bytes of attributes and headers,
// and they are larger once encoded.
const HeaderRoom = 10_000

// Binding maps a message's CloudEvents attributes to broker headers and back (a CloudEvents
// protocol binding in binary content mode).
// Source: https://github.com/cloudevents/spec/tree/main/cloudevents/bindings
type Binding struct {
	// Prefix, such as "ce_", is prepended to a CloudEvents attribute's name to form its header name.
	Prefix string
	// Escaped reports that CloudEvents attribute values are percent-encoded in the broker's headers.
	Escaped bool
	// Interpreted holds the header names that have a meaning to the broker or its client, in exactly this
	// case. A message's header with such a name is sent in lowercase.
	Interpreted []string
	// ContentTypeAttribute reports that "content-type" must also be sent as the attribute datacontenttype.
	ContentTypeAttribute bool
}

// Encode calls set for each header that represents m.
func (b Binding) Encode(m queue.Message, set func(name, value string)) {
	attribute := func(name, value string) {
		if b.Escaped {
			value = escapeValue(value)
		}
		set(b.Prefix+name, value)
	}

	attribute("specversion", "1.0")
	attribute("id", m.ID)
	attribute("partitionkey", m.Group)
	if m.Source != "" {
		attribute("source", m.Source)
	}
	if m.Type != "" {
		attribute("type", m.Type)
	}

	for name, value := range m.Headers {
		if b.ContentTypeAttribute && strings.EqualFold(name, "content-type") {
			attribute("datacontenttype", value)
		}
		if rest, ok := strings.CutPrefix(name, "ce-"); ok {
			attribute(rest, value)
		} else if slices.Contains(b.Interpreted, name) {
			set(strings.ToLower(name), value)
		} else {
			set(name, value)
		}
	}
}

// Decode stores one received broker header in m, as a CloudEvents attribute or in m.Headers. It
// accepts the attribute prefix of any broker, such as "ce_" or "ce-", because bridges between
// brokers often copy headers unchanged. It drops the internal "nats-" and "retryproof-" headers.
func (b Binding) Decode(m *queue.Message, name, value string) {
	name = strings.ToLower(name)
	for _, prefix := range []string{"ce_", "cloudevents_", "cloudevents:"} {
		if rest, ok := strings.CutPrefix(name, prefix); ok {
			name = "ce-" + rest
		}
	}
	if b.Escaped && strings.HasPrefix(name, "ce-") {
		if plain, err := url.PathUnescape(value); err == nil {
			value = plain
		}
	}

	switch name {
	case "ce-specversion":
	case "ce-id":
		m.ID = value
	case "ce-source":
		m.Source = value
	case "ce-type":
		m.Type = value
	case "ce-partitionkey":
		m.Group = value
	case "ce-datacontenttype":
		b.Decode(m, "content-type", value)
	default:
		if strings.HasPrefix(name, "nats-") || strings.HasPrefix(name, "retryproof-") {
			return
		}
		if m.Headers == nil {
			m.Headers = map[string]string{}
		}
		m.Headers[name] = value
	}
}

func escapeValue(s string) string {
	return escape(s, '%', func(c byte) bool { return c > ' ' && c < 0x7f && c != '"' })
}

// escape replaces marker, and every byte that keep rejects, with marker and two hex digits.
func escape(s string, marker byte, keep func(c byte) bool) string {
	out := make([]byte, 0, len(s))
	for i := range len(s) {
		if c := s[i]; keep(c) && c != marker {
			out = append(out, c)
		} else {
			out = fmt.Appendf(out, "%c%02X", marker, c)
		}
	}
	return string(out)
}

// DedupID returns a 32-character digest of m's source, type and ID, for the broker's deduplication.
func DedupID(m queue.Message) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%d:%s%d:%s%s", len(m.Source), m.Source, len(m.Type), m.Type, m.ID))
	return fmt.Sprintf("%x", sum[:16])
}

// SafeName encodes s in at most limit (40 or more) letters, digits, '-' and '_', which every broker
// accepts in names. Different inputs give different names. "orders/mail" becomes "orders__mail".
func SafeName(s string, limit int) string {
	// Other bytes, including '_', become '_' and two hex digits. That leaves "__" free for '/'.
	name := escape(s, '_', func(c byte) bool {
		return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '-' || c == '/'
	})
	name = strings.ReplaceAll(name, "/", "__")
	if len(name) < limit {
		return name
	}

	// A long name ends in '-' and 24 hex digits of its hash. It then has exactly limit bytes, so it
	// cannot equal a name that was not shortened.
	sum := sha256.Sum256([]byte(s))
	return fmt.Sprintf("%s-%x", name[:limit-25], sum[:12])
}

// CheckSubscription validates a subscription name.
func CheckSubscription(name string) error {
	if name == "" || len(name) > 200 {
		return retrytype.Reject(retrytype.CodeInvalid, "queue: subscription name must be 1 to 200 bytes", nil)
	}
	return nil
}
