package queue

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/retryproof/retryproof/retrytype"
)

// CheckHeaders returns an error with CodePermanent unless every broker can carry headers unchanged.
//
// A name has 1 to 200 lowercase letters, digits, '-', '_' or '.'. The CloudEvents attributes that
// [Message] has fields for, such as "ce-id", are reserved, as are "ce-specversion",
// "ce-datacontenttype" and the prefixes "nats-", "retryproof-", "ce_" and "cloudevents_". A value
// is UTF-8 without control characters or surrounding spaces.
func CheckHeaders(headers map[string]string) error {
	for name, value := range headers { // order: any invalid header gives the same code
		var problem string
		switch {
		case name == "" || len(name) > 200 || strings.Trim(name, headerAlphabet) != "":
			problem = "name must be 1 to 200 lowercase letters, digits, '-', '_' or '.'"
		case reservedHeader(name):
			problem = "name is reserved for CloudEvents or the queue drivers; use another name"
		case !utf8.ValidString(value) || strings.ContainsFunc(value, unicode.IsControl) || strings.TrimSpace(value) != value:
			problem = "value must be UTF-8 without control characters or surrounding spaces"
		default:
			continue
		}
		return retrytype.Reject(retrytype.CodePermanent, fmt.Sprintf("queue: header %.50q: %s", name, problem), nil)
	}
	return nil
}

const headerAlphabet = "abcdefghijklmnopqrstuvwxyz0123456789-_."

func reservedHeader(name string) bool {
	switch name {
	case "ce-id", "ce-source", "ce-type", "ce-partitionkey", "ce-specversion", "ce-datacontenttype":
		return true
	}
	for _, prefix := range []string{"nats-", "retryproof-", "ce_", "cloudevents_"} {
		if strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return false
}
