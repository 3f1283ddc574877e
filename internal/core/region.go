package core

import "strings"

// WithoutRegion returns a service's name without its "@REGION". Rows that schedule work are stored under
// the full name, so that each has one writer. IDs are derived from this one, so that all Regions agree.
func WithoutRegion(service string) string {
	name, _, _ := strings.Cut(service, "@")
	return name
}

// As returns db or, if that does not implement I, the first of the databases that it wraps which does.
func As[I any](db any) (I, bool) {
	found, ok := db.(I)
	if wrapper, wraps := db.(interface{ Unwrap() any }); wraps && !ok {
		return As[I](wrapper.Unwrap())
	}
	return found, ok
}
