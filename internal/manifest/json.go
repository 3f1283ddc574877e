package manifest

import (
	"bytes"
	"encoding/json"
	"maps"
)

// newerFields are the members of a stored JSON object that this release does not know. Every replica
// rewrites the manifest once a minute, so during a deploy an old one would otherwise erase them.
type newerFields map[string]json.RawMessage

// decode decodes data into known, and keeps the members that known has no field for.
func (n *newerFields) decode(data []byte, known any) error {
	// Except during a deploy there are no such members, and one pass is enough.
	strict := json.NewDecoder(bytes.NewReader(data))
	strict.DisallowUnknownFields()
	if strict.Decode(known) == nil {
		return nil
	}

	if err := json.Unmarshal(data, known); err != nil {
		return err
	}
	if err := json.Unmarshal(data, n); err != nil {
		return err
	}

	own, err := membersOf(known)
	maps.DeleteFunc(*n, func(name string, _ json.RawMessage) bool { return own[name] != nil })
	return err
}

// encode encodes known together with n.
func (n *newerFields) encode(known any) ([]byte, error) {
	if len(*n) == 0 {
		return json.Marshal(known)
	}

	own, err := membersOf(known)
	if err != nil {
		return nil, err
	}
	all := maps.Clone(*n)
	maps.Copy(all, own)
	return json.Marshal(all)
}

func membersOf(object any) (members map[string]json.RawMessage, _ error) {
	data, err := json.Marshal(object)
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(data, &members)
	return members, err
}

// These types lack the methods below, which would otherwise call themselves.
type (
	plainManifest Manifest
	plainEntry    Entry
)

// MarshalJSON includes the fields of newer releases.
func (m *Manifest) MarshalJSON() ([]byte, error) { return m.newer.encode((*plainManifest)(m)) }

// UnmarshalJSON keeps the fields of newer releases.
func (m *Manifest) UnmarshalJSON(data []byte) error { return m.newer.decode(data, (*plainManifest)(m)) }

// MarshalJSON includes the fields of newer releases.
func (e *Entry) MarshalJSON() ([]byte, error) { return e.newer.encode((*plainEntry)(e)) }

// UnmarshalJSON keeps the fields of newer releases.
func (e *Entry) UnmarshalJSON(data []byte) error { return e.newer.decode(data, (*plainEntry)(e)) }
