package codec

import "reflect"

// Check is [CheckType] for the type T.
func Check[T any]() error { return CheckType(reflect.TypeFor[T]()) }

// ForgetOrder puts the marshaler T, which shows no set, in the state that it has in a new process.
func ForgetOrder[T any]() { passedTrials.Delete(orderTrial{marshaler: reflect.TypeFor[T]()}) }
