package core

import (
	"errors"
	"fmt"
)

// Problems collects validation errors.
type Problems []error

// Check adds a validation error, formatted as by fmt.Errorf, to p if ok is false.
func (p *Problems) Check(ok bool, format string, args ...any) {
	if !ok {
		*p = append(*p, fmt.Errorf(format, args...))
	}
}

// Err joins the recorded errors. It returns nil if there are none.
func (p *Problems) Err() error { return errors.Join(*p...) }
