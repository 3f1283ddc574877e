package emulator

import (
	"context"
	"encoding/json"
	"time"
	"unicode/utf8"

	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

// Limits on one notification, in bytes. The title and the body together stay below the 4096 bytes
// that APNs and FCM allow for a payload.
const (
	maxTo        = 128
	maxReplaceID = 256
	maxTitle     = 256
	maxBody      = 2048
)

// message is the JSON form of a push.Notification.
type message struct {
	To        string `json:"to"`
	ReplaceID string `json:"replace_id,omitempty"`
	Title     string `json:"title"`
	Body      string `json:"body"`
}

func messageOf(n push.Notification) message { return message{n.To, n.ReplaceID, n.Title, n.Body} }

// sendable returns an error with the outcome NotDone if m is invalid or ctx has ended.
func (m message) sendable(ctx context.Context) error {
	fits := func(text string, limit int) bool { return len(text) <= limit && utf8.ValidString(text) }
	switch {
	case m.To == "" || m.Title == "" && m.Body == "":
		return invalid("a notification needs a recipient, and a title or a body")
	case !fits(m.To, maxTo) || !fits(m.ReplaceID, maxReplaceID) || !fits(m.Title, maxTitle) || !fits(m.Body, maxBody):
		return invalid("the notification's recipient, replace ID, title or body is too long, or is not UTF-8")
	case ctx.Err() != nil:
		return notSent("context done before the notification was sent", context.Cause(ctx))
	}
	return nil
}

const recordVersion = 1

// record is the stored form of one accepted notification in the [Journal].
type record struct {
	Version int       `json:"v"`
	Seq     int64     `json:"seq"`
	At      time.Time `json:"at"`
	message
}

func parseRecord(data []byte) (r record, err error) {
	err = json.Unmarshal(data, &r)
	if err != nil || r.Version != recordVersion || r.Seq < 1 || r.To == "" {
		return r, unknown("push emulator: a journal record is corrupt, or is from another version", err)
	}
	return r, nil
}

func invalid(problem string) error { return retrytype.Reject(retrytype.CodeInvalid, problem, nil) }

func notSent(problem string, cause error) error {
	return retrytype.Reject(retrytype.CodeUnavailable, problem, cause)
}

func unknown(problem string, cause error) error {
	return &retrytype.Error{Outcome: retrytype.Unknown, Code: retrytype.CodeUnknown, Message: problem, Err: cause}
}
