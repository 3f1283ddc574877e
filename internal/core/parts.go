package core

import (
	"errors"
	"reflect"
	"slices"
)

// Parts returns the errors that err wraps directly. It may return nil elements if err does.
func Parts(err error) []error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return joined.Unwrap()
	}

	// The lists of go-multierror and retry-go predate that method, and are slices of errors.
	var parts []error
	if list := reflect.ValueOf(err); list.Kind() == reflect.Slice {
		for i := range list.Len() {
			element := list.Index(i)
			if part, ok := reflect.TypeAssert[error](element); ok && !element.IsZero() {
				parts = append(parts, part)
			}
		}
	}
	if len(parts) > 0 {
		return parts
	}

	if cause := errors.Unwrap(err); cause != nil {
		return []error{cause}
	}
	return nil
}

// EveryPartIs is like [errors.Is], but if err joins several errors, each of them must match target.
// Use it where a match is evidence, because one part of a search shows nothing about the others.
func EveryPartIs(err, target error) bool {
	matches := func(err error) bool { return errors.Is(err, target) }
	if !matches(err) {
		return false
	}

	parts := Parts(err)
	if !slices.ContainsFunc(parts, matches) {
		return true // err is target, or has an Is method that declares a match
	}
	for _, part := range parts {
		if part != nil && !EveryPartIs(part, target) {
			return false
		}
	}
	return true
}
