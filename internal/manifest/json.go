package manifest

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"
)

// newerFields are the members of a stored JSON object that this release does not know. Every replica
// rewrites the manifest once a minute, so during a deploy an old one would otherwise erase them.
type newerFields map[string]json.RawMessage

// unmarshal decodes content into m, and keeps the newer fields of m and of its entries.
func (m *Manifest) unmarshal(content string) error {
	// Except during a deploy there are no such fields, and one pass is enough.
	strict := json.NewDecoder(strings.NewReader(content))
	strict.DisallowUnknownFields()
	if strict.Decode(m) == nil && strict.InputOffset() == int64(len(content)) {
		m.decodedFrom = content
		return nil
	}

	data := []byte(content)
	if err := json.Unmarshal(data, m); err != nil {
		return err
	}
	if err := m.newer.find(data, m); err != nil {
		return err
	}

	var raw struct {
		Entries []json.RawMessage `json:"queues"`
	}
	if err := json.Unmarshal(data, &raw); err != nil {
		return err
	}
	for i, entry := range m.Entries {
		if entry == nil {
			return errors.New("a queue is null")
		}
		if err := entry.newer.find(raw.Entries[i], entry); err != nil {
			return err
		}
	}

	// This release orders the members differently, which must not count as a change.
	reordered, err := m.marshal()
	m.decodedFrom = string(reordered)
	return err
}

// marshal encodes m, with the newer fields of m and of its entries.
func (m *Manifest) marshal() ([]byte, error) {
	hasNewer := func(entry *Entry) bool { return len(entry.newer) > 0 }
	if len(m.newer) == 0 && !slices.ContainsFunc(m.Entries, hasNewer) {
		return json.Marshal(m)
	}

	var entries []map[string]json.RawMessage
	for _, entry := range m.Entries {
		members, err := entry.newer.addTo(entry)
		if err != nil {
			return nil, err
		}
		entries = append(entries, members)
	}

	members, err := m.newer.addTo(m)
	if err != nil {
		return nil, err
	}
	if len(entries) > 0 {
		if members["queues"], err = json.Marshal(entries); err != nil {
			return nil, err
		}
	}
	return json.Marshal(members)
}

// find sets n to the members of the JSON object data that this release does not know. known is the
// struct that was decoded from data. A member is unknown if encoding known again does not produce it.
func (n *newerFields) find(data []byte, known any) error {
	if err := json.Unmarshal(data, n); err != nil {
		return err
	}

	own, err := membersOf(known)
	maps.DeleteFunc(*n, func(name string, _ json.RawMessage) bool { return own[name] != nil })
	return err
}

// addTo returns the JSON members of known together with n.
func (n *newerFields) addTo(known any) (map[string]json.RawMessage, error) {
	own, err := membersOf(known)
	if err != nil {
		return nil, err
	}

	all := map[string]json.RawMessage{}
	maps.Copy(all, *n)
	maps.Copy(all, own)
	return all, nil
}

func membersOf(object any) (members map[string]json.RawMessage, _ error) {
	data, err := json.Marshal(object)
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(data, &members)
	return members, err
}
