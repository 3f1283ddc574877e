package codec

import (
	"bytes"
	"encoding/json"
	"errors"
)

// DecodeStrict decodes hand-written JSON. It rejects null and unknown fields, which would otherwise
// leave zero values in v.
func DecodeStrict(data []byte, v any) error {
	if !json.Valid(data) || string(bytes.TrimSpace(data)) == "null" {
		return errors.New("the input is null or not valid JSON; provide exactly one non-null JSON value")
	}

	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	return decoder.Decode(v)
}
