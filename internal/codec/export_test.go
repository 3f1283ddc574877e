package codec

import "reflect"

// Check is [CheckType] for the type T.
func Check[T any]() error { return CheckType(reflect.TypeFor[T]()) }
