package core

// This file finds a driver's optional methods behind the wrappers around it. A wrapper that embeds the
// interface store.DB has none of them, so a plain type assertion would turn their protection off.

import "reflect"

// maxLayers ends the search of [As] at a driver that is not a pointer, and so may not be comparable.
const maxLayers = 32

// unwrapper is a database that passes on to another one whatever it does not implement itself.
type unwrapper interface{ Unwrap() any }

// As returns db or, if that does not implement I, the first of the databases behind it which does.
func As[I any](db any) (found I, ok bool) {
	for range maxLayers {
		if found, ok = db.(I); ok {
			return found, true
		}
		if db = behind(db); db == nil {
			break
		}
	}
	return found, false
}

// behind returns the next database that may have optional methods, or nil if db is the last.
func behind(db any) any {
	switch layer := db.(type) {
	case unwrapper:
		return layer.Unwrap()

	// A driver returns itself. A wrapper may return the DB that it wraps, which can be a wrapper too.
	case interface{ Underlying() any }:
		next := layer.Underlying()
		if reflect.ValueOf(next).Kind() == reflect.Pointer && next == db {
			return nil
		}
		return next
	}
	return nil
}
