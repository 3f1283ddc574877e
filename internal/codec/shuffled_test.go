package codec_test

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/retryproof/retryproof/internal/codec"
)

// set is encoded as a list, in the random order of its map.
type set[T comparable] map[T]struct{}

func setOf[T comparable](members ...T) set[T] {
	s := set[T]{}
	for _, member := range members {
		s[member] = struct{}{}
	}
	return s
}

func (s set[T]) MarshalJSON() ([]byte, error) { return json.Marshal(slices.Collect(maps.Keys(s))) }

func (s *set[T]) UnmarshalJSON(data []byte) error {
	var members []T
	err := json.Unmarshal(data, &members)
	*s = setOf(members...)
	return err
}

// grants keeps its set private, and joins it into one string.
type grants struct{ members set[string] }

func (s grants) MarshalText() ([]byte, error) {
	return []byte(strings.Join(slices.Collect(maps.Keys(s.members)), " ")), nil
}

func (s *grants) UnmarshalText(text []byte) error {
	s.members = setOf(strings.Fields(string(text))...)
	return nil
}

// post has a marshal method, but leaves decoding to encoding/json.
type post struct{ Tags set[string] }

func (p post) MarshalJSON() ([]byte, error) {
	type plain post
	return json.Marshal(plain(p))
}

// feed has its sets in the elements of a slice.
type feed struct{ Entries []struct{ Tags set[string] } }

func (f feed) MarshalJSON() ([]byte, error)     { return json.Marshal(f.Entries) }
func (f *feed) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &f.Entries) }

func TestEncode_AlwaysAcceptsASetInRandomOrder(t *testing.T) {
	t.Parallel()
	type input struct {
		Extra  any
		Tags   set[string]
		Scopes *grants
		Card   *Sealed[int]
		Post   *post
		Feed   *feed
	}

	for name, in := range map[string]input{
		"two in an any":          {Extra: setOf("a", "b")},
		"nine in an any":         {Extra: map[string]any{"ids": setOf(1, 2, 3, 4, 5, 6, 7, 8, 9)}},
		"beside a ciphertext":    {Extra: setOf("a", "b", "c"), Card: &Sealed[int]{1}},
		"in a typed field":       {Tags: setOf("a", "b")},
		"in a private field":     {Scopes: &grants{setOf("read", "write")}},
		"in a marshaler":         {Post: &post{setOf("a", "b")}},
		"in a marshaler's slice": {Feed: &feed{[]struct{ Tags set[string] }{{setOf("a", "b")}}}},
	} {
		fingerprints := map[string]bool{}
		for range 200 {
			data, err := codec.Encode(in)
			if err == nil {
				_, err = codec.Decode[input](data)
			}
			form, formErr := codec.Canonical(in)
			if err != nil || formErr != nil {
				t.Fatalf("%s: %v, %v", name, err, formErr)
			}
			fingerprints[string(form)] = true
		}
		if len(fingerprints) != 1 {
			t.Errorf("%s: a retry would not match: %v", name, fingerprints)
		}
	}
}

// behindPointer and inAnyMap keep their sets where a shared cache could be. A process remembers what it has
// seen of a type, so the unused parameter gives each case of a test a separate one.
type (
	behindPointer[_ any] struct {
		state *struct{ members set[string] }
	}
	inAnyMap[_ any] struct{ members map[string]any }
)

func (s behindPointer[_]) MarshalJSON() ([]byte, error) { return json.Marshal(s.state.members) }

func (s *behindPointer[_]) UnmarshalJSON(data []byte) error {
	s.state = &struct{ members set[string] }{}
	return json.Unmarshal(data, &s.state.members)
}

func (s inAnyMap[_]) MarshalJSON() ([]byte, error) {
	return json.Marshal(slices.Collect(maps.Keys(s.members)))
}

func (s *inAnyMap[_]) UnmarshalJSON(data []byte) error {
	var members []string
	err := json.Unmarshal(data, &members)
	s.members = map[string]any{}
	for _, member := range members {
		s.members[member] = nil
	}
	return err
}

func TestEncode_AlwaysAcceptsAHiddenSetInRandomOrder(t *testing.T) {
	t.Parallel()
	type accepted struct{}
	type input struct {
		Tags   behindPointer[accepted]
		Scopes inAnyMap[accepted]
		Card   Sealed[int]
	}

	for range 200 {
		codec.ForgetOrder[behindPointer[accepted]]()
		codec.ForgetOrder[inAnyMap[accepted]]()

		in, err := codec.Decode[input]([]byte(`{"Tags":["a","b"],"Scopes":["read","write"],"Card":{"Data":1}}`))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := codec.Encode(in); err != nil {
			t.Fatal(err)
		}
	}
}

func TestCanonical_RemembersAHiddenSetInRandomOrder(t *testing.T) {
	t.Parallel()
	type remembered struct{}
	tags := behindPointer[remembered]{&struct{ members set[string] }{setOf("a", "b")}}
	scopes := inAnyMap[remembered]{map[string]any{"read": nil, "write": nil}}
	single := inAnyMap[remembered]{map[string]any{"read": nil}} // a steady value must not clear the suspicion

	for range 200 { // one of these shows the random order
		_, _ = codec.Canonical([]any{tags, scopes})
	}

	fingerprints := map[string]bool{}
	for range 50 {
		form, err := codec.Canonical([]any{single, tags, scopes})
		if err != nil {
			t.Fatal(err)
		}
		fingerprints[string(form)] = true
	}
	if len(fingerprints) != 1 {
		t.Errorf("a retry would not match: %v", fingerprints)
	}
}

// renamingTeam has no unmarshal method, and writes its field's name in another case.
type renamingTeam struct{ Groups []set[string] }

func (r renamingTeam) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]any{"groups": r.Groups})
}

func TestDecode_AcceptsSetsUnderANameInAnotherCase(t *testing.T) {
	t.Parallel()
	for range 50 {
		if err := decodeErr[renamingTeam](`{"groups":[["a","b","c"]]}`); err != nil {
			t.Fatal(err)
		}
	}
}

// reversed changes the order of its list in every decoding, which is a loss.
type reversed []string

func (r reversed) MarshalJSON() ([]byte, error) { return json.Marshal([]string(r)) }

func (r *reversed) UnmarshalJSON(data []byte) error {
	err := json.Unmarshal(data, (*[]string)(r))
	slices.Reverse(*r)
	return err
}

func TestDecode_RejectsASteadyChangeOfOrder(t *testing.T) {
	t.Parallel()
	if decodeErr[reversed](`["a","b"]`) == nil {
		t.Error("a list that has come back in another order was taken for a set")
	}
}

func TestEncode_AlwaysRejectsACiphertextInAnAny(t *testing.T) {
	t.Parallel()
	for range 200 {
		if _, err := codec.Encode([]any{setOf("a", "b", "c"), Sealed[int]{1}}); err == nil {
			t.Fatal("a value that is decoded as its ciphertext was accepted")
		}
	}
}

func TestCanonical_TellsSetsApart(t *testing.T) {
	t.Parallel()
	wantSameCanonical(t, setOf("ab", "cd"), setOf("cd", "ab"), true)
	wantSameCanonical(t, setOf("ab", "cd"), setOf("ad", "cb"), false)
}

func TestCanonical_NamesTheRemedyForASetOfStructs(t *testing.T) {
	t.Parallel()
	type point struct{ X int }
	for range 200 {
		if _, err := codec.Canonical(setOf(point{1}, point{2})); err == nil || !strings.Contains(err.Error(), "sort it") {
			t.Fatalf("got %v, want an error with the remedy", err)
		}
	}
}

// sortedSet counts its encodings.
type sortedSet struct {
	members   set[string]
	encodings *int
}

func (s sortedSet) MarshalJSON() ([]byte, error) {
	*s.encodings++
	return json.Marshal(slices.Sorted(maps.Keys(s.members)))
}

func TestCanonical_ChecksTheOrderOfASortedSetOnce(t *testing.T) {
	t.Parallel()
	in := sortedSet{setOf("b", "a"), new(int)}
	_, _ = codec.Canonical(in)

	*in.encodings = 0
	if form, err := codec.Canonical(in); string(form) != `["a","b"]` || *in.encodings != 2 {
		t.Errorf("got %s and %v after %d encodings, want the list after two", form, err, *in.encodings)
	}
}
