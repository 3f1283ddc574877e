package payments

import "strings"

// MerchantPrefix and OperatorPrefix are the prefixes of the caller names stored for merchants and
// operators. A buyer's name must not start with either.
const (
	MerchantPrefix = "merchant "
	OperatorPrefix = "operator "
)

// IsBuyer reports whether name is valid as the caller name of a buyer.
func IsBuyer(name string) bool {
	return name != AnyCaller && !strings.HasPrefix(name, MerchantPrefix) &&
		!strings.HasPrefix(name, OperatorPrefix)
}
