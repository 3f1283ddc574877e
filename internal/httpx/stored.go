package httpx

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
)

// Stored is a handler's response as it is stored for replay.
//
// There is one per key, so the encoding is compact. All numbers are uvarints:
//
//	response = version flags status count *header body
//	header   = string count *string
//	string   = index into commonStrings | (len(commonStrings) + length) bytes
type Stored struct {
	Status int
	Header http.Header
	Body   []byte

	BodyDropped bool // the body was too large or incomplete, and was not stored
	Failed      bool // the response reports a final failure
}

const (
	storedVersion = 1

	flagBodyDropped = 1 << 0
	flagFailed      = 1 << 1
)

// commonStrings lists frequent header names and values, which a stored response encodes as a
// one-byte index. Any change to the list needs a new storedVersion.
var commonStrings = [...]string{
	"Cache-Control",
	"Content-Type",
	"Location",
	"X-Content-Type-Options",
	"application/json",
	"application/json; charset=utf-8",
	"application/problem+json",
	"no-store",
	"nosniff",
	"text/html; charset=utf-8",
	"text/plain; charset=utf-8",
}

var errCorruptResponse = errors.New("idempotency: stored response is corrupt or from a newer release")

// Encode returns the bytes to store.
func (s Stored) Encode() []byte {
	var flags byte
	if s.BodyDropped {
		flags |= flagBodyDropped
	}
	if s.Failed {
		flags |= flagFailed
	}

	out := make([]byte, 0, 64+len(s.Body))
	out = append(out, storedVersion, flags)
	out = appendNumber(out, s.Status)
	out = appendNumber(out, len(s.Header))

	for _, name := range slices.Sorted(maps.Keys(s.Header)) {
		out = appendString(out, name)
		out = appendNumber(out, len(s.Header[name]))
		for _, value := range s.Header[name] {
			out = appendString(out, value)
		}
	}
	return append(out, s.Body...)
}

func appendNumber(out []byte, n int) []byte {
	return binary.AppendUvarint(out, uint64(n))
}

func appendString(out []byte, s string) []byte {
	if i := slices.Index(commonStrings[:], s); i >= 0 {
		return appendNumber(out, i)
	}
	return append(appendNumber(out, len(commonStrings)+len(s)), s...)
}

// DecodeStored reverses [Stored.Encode]. It fails if data is corrupt or has an
// unknown format version.
func DecodeStored(data []byte) (Stored, error) {
	if len(data) < 2 || data[0] != storedVersion {
		return Stored{}, errCorruptResponse
	}
	flags := data[1]
	d := decoder{rest: data[2:]}

	status := d.number(999) // the argument is the largest valid value
	header := http.Header{}
	for range d.number(len(d.rest)) {
		name := d.string()

		var values []string
		for range d.number(len(d.rest)) {
			values = append(values, d.string())
		}
		header[name] = values
	}
	if d.corrupt || status < 100 {
		return Stored{}, errCorruptResponse
	}

	return Stored{
		Status:      status,
		Header:      header,
		Body:        bytes.Clone(d.rest),
		BodyDropped: flags&flagBodyDropped != 0,
		Failed:      flags&flagFailed != 0,
	}, nil
}

// Text formats the response for an operator.
func (s Stored) Text() []byte {
	if s.BodyDropped {
		s.Body = []byte("(the body is not stored)")
	}

	var text bytes.Buffer
	fmt.Fprintf(&text, "HTTP %d %s\n", s.Status, http.StatusText(s.Status))
	_ = s.Header.Write(&text) // writing to a buffer cannot fail
	return fmt.Appendf(text.Bytes(), "\n%s", s.Body)
}

// decoder reads the numbers and strings of an encoded Stored. Malformed input sets corrupt,
// after which the values read are meaningless.
type decoder struct {
	rest    []byte
	corrupt bool
}

func (d *decoder) number(limit int) int {
	n, size := binary.Uvarint(d.rest)
	if size <= 0 || n > uint64(limit) {
		*d = decoder{corrupt: true}
		return 0
	}

	d.rest = d.rest[size:]
	return int(n)
}

// string reads a string. Its leading number is an index into commonStrings or, beyond that list,
// the list's length plus the length of the bytes that follow.
func (d *decoder) string() string {
	n := d.number(len(commonStrings) + len(d.rest))
	if n < len(commonStrings) {
		return commonStrings[n]
	}

	length := n - len(commonStrings)
	if length > len(d.rest) {
		*d = decoder{corrupt: true}
		return ""
	}

	s := string(d.rest[:length])
	d.rest = d.rest[length:]
	return s
}
