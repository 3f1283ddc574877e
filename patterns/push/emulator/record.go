package emulator

import (
	"encoding/json"
	"time"

	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

const recordVersion = 1

// record is the stored form of one accepted notification in the [Journal].
type record struct {
	Version   int       `json:"v"`
	Seq       int64     `json:"seq"`
	At        time.Time `json:"at"`
	To        string    `json:"to"`
	ReplaceID string    `json:"replace_id,omitempty"`
	Title     string    `json:"title,omitempty"`
	Body      string    `json:"body,omitempty"`
}

func (r record) encode() []byte {
	data, err := json.Marshal(r)
	if err != nil {
		// Unreachable while At is between the years 0 and 9999.
		panic("push emulator: cannot marshal record: " + err.Error())
	}
	return data
}

func parseRecord(data []byte) (record, error) {
	var r record
	if err := json.Unmarshal(data, &r); err != nil {
		return record{}, badRecord("invalid JSON", err)
	}
	if r.Version != recordVersion {
		return record{}, badRecord("unsupported version", nil)
	}
	if r.Seq < 1 {
		return record{}, badRecord("missing sequence number", nil)
	}

	n := push.Notification{To: r.To, ReplaceID: r.ReplaceID, Title: r.Title, Body: r.Body}
	if err := Validate(n); err != nil {
		return record{}, badRecord("invalid notification", err)
	}
	return r, nil
}

func badRecord(why string, cause error) error {
	return &retrytype.Error{
		Outcome: retrytype.Unknown,
		Code:    retrytype.CodeUnknown,
		Message: "push emulator: cannot read journal record: " + why,
		Hint:    "start the emulator with the version that wrote the journal, or with an empty journal",
		Err:     cause,
	}
}
