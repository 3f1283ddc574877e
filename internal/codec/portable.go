package codec

// Since Go 1.27, encoding/json honors methods and struct tags that it used to ignore. Stored values must
// be readable by a build with either release, so this file rejects the types whose encoding depends on them.

import (
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"unicode"
)

// hasMarshalJSONTo looks the method up by name, because Go 1.26 lacks its interface. The name must be a
// constant, or the linker keeps every exported method of the application.
func hasMarshalJSONTo(t reflect.Type) bool {
	_, ok := reflect.PointerTo(t).MethodByName("MarshalJSONTo")
	return ok
}

// checkNewMethods returns an error if t has a method that only Go 1.27 calls, but not its older
// counterpart. The rest of this package would compare and check such a type by its fields.
func checkNewMethods(t reflect.Type) error {
	if t == reflect.TypeFor[json.Number]() {
		return nil // every release encodes it as a number
	}

	const format = "type %v has %s, which only Go 1.27 and later call; add %s"
	if hasMarshalJSONTo(t) && !implements[json.Marshaler](t) {
		return fmt.Errorf(format, t, "MarshalJSONTo", "MarshalJSON and UnmarshalJSON")
	}
	if implements[encoding.TextAppender](t) && !isMarshaler(t) {
		return fmt.Errorf(format, t, "AppendText", "MarshalText and UnmarshalText")
	}
	_, hasUnmarshalJSONFrom := reflect.PointerTo(t).MethodByName("UnmarshalJSONFrom")
	if hasUnmarshalJSONFrom && !implements[json.Unmarshaler](t) {
		return fmt.Errorf(format, t, "UnmarshalJSONFrom", "UnmarshalJSON")
	}
	return nil
}

// checkTag returns an error if Go 1.26 and 1.27 read the JSON tag of a field of t differently.
func checkTag(t reflect.Type, field reflect.StructField) error {
	name, options, _ := strings.Cut(field.Tag.Get("json"), ",")
	if strings.ContainsFunc(name, isInvalidInName) {
		return fmt.Errorf("field %v.%s has the JSON name %q, which Go 1.26 ignores; use letters, digits and underscores",
			t, field.Name, name)
	}

	// Neither release can call the methods of an unexported field. Go 1.27 then drops the field.
	hasMethods := isMarshaler(field.Type) || isUnmarshaler(field.Type) || implements[interface{ IsZero() bool }](field.Type)
	if name != "" && !field.IsExported() && hasMethods {
		return fmt.Errorf("unexported field %v.%s would not be stored; give it an exported name", t, field.Name)
	}

	// On Go 1.27, embed can drop fields, and format makes the struct impossible to encode.
	for option := range strings.SplitSeq(options, ",") {
		if option == "embed" || strings.HasPrefix(option, "format:") {
			return fmt.Errorf("field %v.%s has the JSON option %q, which cannot be stored; remove it", t, field.Name, option)
		}
	}
	return nil
}

// isInvalidInName reports whether r makes Go 1.26 use the field's Go name instead of its JSON name.
func isInvalidInName(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("!#$%&()*+-./:;<=>?@[]^_{|}~ ", r)
}
