package payments

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/retryproof/retryproof/patterns/notify/delivery"
)

// Devices keeps where people's devices are reached; delivery.Sender does.
type Devices interface {
	// Register keeps a device's address in place of what it had. NotDone with CodeInvalid
	// refuses it.
	Register(ctx context.Context, d delivery.Device) error
	// Forget ends the sending to a device.
	Unregister(ctx context.Context, person, device string) error
	// Sends tells what became of a notification, by device.
	Sends(ctx context.Context, message string) ([]delivery.Send, error)
}

// deviceOf is the device of the path, and its caller.
func (s *System) deviceOf(r *http.Request) (d delivery.Device, known Devices, err error) {
	known, ok := s.deps.Push.(Devices)
	if d.Recipient, d.ID, err = s.ownDevice(r); err == nil && !ok {
		err = notFound("the server's push provider takes no addresses")
	}
	return d, known, err
}

// registerDevice takes {"provider","address"} of one of the caller's devices.
func (s *System) registerDevice(r *http.Request) (any, error) {
	d, known, err := s.deviceOf(r)
	if err != nil {
		return nil, err
	}
	var body struct{ Provider, Address string }
	read := json.NewDecoder(http.MaxBytesReader(nil, r.Body, 16<<10))
	if read.Decode(&body) != nil || read.More() {
		return nil, invalid(`the body is {"provider":"…","address":"…"}`)
	}
	d.Provider, d.Address = body.Provider, body.Address
	return noContent{}, known.Register(r.Context(), d)
}

func (s *System) forgetDevice(r *http.Request) (any, error) {
	d, known, err := s.deviceOf(r)
	if err != nil {
		return nil, err
	}
	return noContent{}, known.Unregister(r.Context(), d.Recipient, d.ID)
}
