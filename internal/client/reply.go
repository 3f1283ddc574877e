package client

import (
	"context"
	"errors"
	"reflect"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/retrytype"
)

// checkReply returns an error unless a reply that did not come from Operation.Call proves a success.
// input is the stored input, or nil if there is none to compare it with.
func (r *Runner) checkReply(input []byte, reply any) error {
	value := reflect.ValueOf(reply).Elem()
	if isEmpty(value) {
		return invalid("the reply is empty, which proves nothing")
	}
	if r.op.Reference != nil && r.op.Reference(reply) == "" {
		return invalid("the reply lacks the provider's reference, such as a charge ID")
	}

	if r.op.CheckReply == nil {
		return require(!hasOnlyID(value), "the reply has only an ID; fill in its other fields, or set Operation.CheckReply")
	}
	if input == nil {
		return nil
	}
	in, err := r.decodeInput(input)
	if err != nil {
		return err
	}
	if err := r.op.CheckReply(in, reply); err != nil {
		return invalid("Operation.CheckReply rejects the reply: %v", err)
	}
	return nil
}

// checkReplyFor is checkReply for the request with an ID.
func (r *Runner) checkReplyFor(ctx context.Context, id retrytype.ID, reply any) error {
	if r.op.CheckReply == nil {
		return r.checkReply(nil, reply)
	}

	rec, err := r.find(ctx, id)
	switch {
	case err != nil:
		return err
	case rec == nil:
		return engine.ErrNotFound
	// The outcome is already stored, so the reply can at most open a conflict. Do not compare it with
	// the input, which may have been redacted by now.
	case rec.State.Final():
		return r.checkReply(nil, reply)
	}
	return r.checkReply(rec.Input, reply)
}

// indirect follows pointers and interfaces. The result is invalid if one of them is nil.
func indirect(v reflect.Value) reflect.Value {
	for v.Kind() == reflect.Pointer || v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	return v
}

// maxEmptyDepth is how many nested structs isEmpty examines, because pointers can form a cycle.
const maxEmptyDepth = 8

// isEmpty reports whether v is what Go code commonly returns when it finds nothing.
func isEmpty(v reflect.Value) bool { return isEmptyTo(v, maxEmptyDepth) }

// isEmptyTo is [isEmpty] for up to depth levels of nested structs. Below that, any field that is
// not zero counts as content.
func isEmptyTo(v reflect.Value, depth int) bool {
	v = indirect(v)
	switch v.Kind() {
	case reflect.Invalid:
		return true
	case reflect.Slice, reflect.Map:
		return v.Len() == 0
	case reflect.Struct:
		for _, field := range v.Fields() {
			if !field.IsZero() && (depth == 0 || !isEmptyTo(field, depth-1)) {
				return false
			}
		}

		// A type such as struct{} has only one value, which must therefore count as a reply.
		return v.Type().Size() > 0
	}
	return v.IsZero()
}

// hasOnlyID reports whether v looks like a reply in which only the provider's ID was filled in: a
// struct whose only non-zero field is a string, although it also has numeric fields, such as an
// amount.
func hasOnlyID(v reflect.Value) bool {
	v = indirect(v)
	if v.Kind() != reflect.Struct {
		return false
	}

	texts, hasNumbers := 0, false
	for _, field := range v.Fields() {
		switch {
		case field.IsZero():
			hasNumbers = hasNumbers || field.CanInt() || field.CanUint() || field.CanFloat()
		case field.Kind() == reflect.String:
			texts++
		default:
			return false
		}
	}
	return texts == 1 && hasNumbers
}

var errModifiedReply = errors.New("cannot rerun Operation.Commit, because it has modified a part of its reply that cannot be copied")
