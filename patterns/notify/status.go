package notify

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// State summarizes the operations of a notification.
type State string

// The values of [State].
const (
	// Pending means that a send has not ended. It may have reached the recipient already.
	Pending State = "PENDING"

	// Sent means that a provider has accepted the message, for at least one device.
	Sent State = "SENT"

	// Rejected means that every send was rejected, has expired or was canceled, or that [Dedup] or [Cap]
	// has dropped the message.
	Rejected State = "REJECTED"
)

// Status is the state of a notification.
type Status struct {
	State  State
	Reason string // why it was rejected, or why its outcome is unknown

	// UpdatedAt is when the notification or one of its sends last changed, such as when it was sent.
	UpdatedAt time.Time

	// Sends has an element for each device and direct channel. It may be empty if the only channel is direct.
	Sends []Send
}

// Send is the state of a message to one device.
type Send struct {
	Provider string
	Device   string // for a direct channel, the provider's name
	State    State
	Reason   string

	// MessageID and Replaces are those of the provider's push.Receipt.
	MessageID, Replaces string
}

// Reader reads the state of notifications, also in a program that sends none.
type Reader struct {
	name, service string
	db            store.DB
	client        *retryproof.Client[any]
}

// NewReader returns the reader for the notifier with the given name.
func NewReader[Tx any](client *retryproof.Client[Tx], name string) Reader {
	return Reader{
		name:    name,
		service: extend.Config(client).Service,
		db:      unwrap.Control(client).DB,
		client:  (*retryproof.Client[any])(client),
	}
}

// scope returns the idempotency scope (endpoint, caller and key) of the operation that [Notifier.Add]
// starts for the notification k. The recipient takes the role of the caller.
func (r Reader) scope(k Key) retrytype.Scope {
	return retrytype.Scope{Endpoint: "service:" + r.service + "/" + r.name, Caller: k.To, Key: retrytype.Key(k.id())}
}

// routeScope returns the idempotency scope of the operation that sends the notification k by one
// route, that is, to one device or through one direct channel.
func (r Reader) routeScope(k Key, to route) retrytype.Scope {
	scope := r.scope(k)
	scope.Endpoint += ":device"
	scope.Key = retrytype.Key(retrytype.Derive("to", k.id(), to.Provider, to.Device))
	return scope
}

// idOf returns the ID of the operation with the given scope. The ID does not depend on the service's
// "@region" suffix.
func (r Reader) idOf(scope retrytype.Scope) retrytype.ID {
	service, _, _ := strings.Cut(r.service, "@")
	return retrytype.RequestID("op", service, scope)
}

// KeyOf returns the key of the notification that an operation belongs to, given the operation's scope.
// It reports true only for the operation that [Notifier.Add] started, and false for the per-device
// operations and unrelated ones. A scan of all operations therefore finds each notification once.
//
// If the original key had a Source or a long EventID, the returned key holds a hash in EventID.
// [Reader.Get] accepts either form.
func (r Reader) KeyOf(scope retrytype.Scope) (Key, bool) {
	k := Key{To: scope.Caller, EventID: string(scope.Key)}
	return k, scope.Endpoint == r.scope(k).Endpoint
}

// Get returns the status of a notification, or [retryproof.ErrNotFound].
//
// If a notification was dropped or its recipient was gone, only the stored result of its operation
// records that. Once the result has expired or been erased, Get reports such a notification as sent.
func (r Reader) Get(ctx context.Context, k Key) (*Status, error) {
	status, found, err := r.read(ctx, r.scope(k))
	if err == nil && status == nil {
		return nil, retrytype.Reject(retrytype.CodeNotFound, "notification not found", nil)
	}
	if err != nil || len(found.Routes) == 0 {
		return status, err
	}

	// The notification has one send per route. It is pending if any send is, otherwise sent if any
	// was, and otherwise rejected.
	status.State = Rejected
	for _, to := range found.Routes {
		part, out, err := r.read(ctx, r.routeScope(k, to))
		if err != nil {
			return nil, err
		}
		if part == nil {
			continue
		}

		if part.UpdatedAt.After(status.UpdatedAt) {
			status.UpdatedAt = part.UpdatedAt
		}
		status.Sends = append(status.Sends, Send{
			Provider:  to.Provider,
			Device:    cmp.Or(to.Device, to.Provider),
			State:     part.State,
			Reason:    part.Reason,
			MessageID: out.MessageID,
			Replaces:  out.Replaces,
		})
		if part.State == Pending || status.State == Rejected {
			status.State, status.Reason = part.State, part.Reason
		}
	}
	return status, nil
}

// read returns the status and the result of one of a notification's operations. The status is nil if
// the operation does not exist.
func (r Reader) read(ctx context.Context, scope retrytype.Scope) (*Status, outcome, error) {
	record, err := extend.Record(ctx, r.client, r.idOf(scope))
	at := record.UpdatedAt
	switch {
	case retrytype.CodeOf(err) == retrytype.CodeNotFound:
		return nil, outcome{}, nil
	case err != nil:
		return nil, outcome{}, err
	case !record.State.Final():
		return &Status{State: Pending, Reason: record.Reason, UpdatedAt: at}, outcome{}, nil
	case record.Failure != nil && record.Failure.Code == codeRejected:
		return &Status{State: Rejected, Reason: record.Failure.Message, UpdatedAt: at}, outcome{}, nil
	case record.State != retrytype.StateSucceeded:
		return &Status{State: Rejected, Reason: "it has expired, or an operator has ended it", UpdatedAt: at}, outcome{}, nil
	case record.Result == "": // the result has expired or was erased
		return &Status{State: Sent, UpdatedAt: at}, outcome{}, nil
	}

	out, err := codec.Decode[outcome]([]byte(record.Result))
	if err != nil {
		return nil, outcome{}, fmt.Errorf("notify: result of %s: %w", record.ID, err)
	}
	if out.Rejected != "" {
		return &Status{State: Rejected, Reason: out.Rejected, UpdatedAt: at}, out, nil
	}
	return &Status{State: Sent, UpdatedAt: at}, out, nil
}
