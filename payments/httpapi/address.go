package httpapi

import (
	"encoding/json"
	"net/http"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/store"
)

// deviceOf authenticates the buyer, and returns the device named in the URL path and the store of
// push addresses. It returns CodeNotFound if no configured provider needs
// addresses.
func (s *Server) deviceOf(r *http.Request) (d notify.Device, devices *notify.Notifier[*store.Tx], err error) {
	devices = s.system.Notifier()
	supported := devices != nil && devices.HasDevices()
	d.Recipient, d.ID, err = s.ownDevice(r)
	if err == nil && !supported {
		err = errs.NotFound("the configured push provider does not support device addresses")
	}
	return d, devices, err
}

// registerDevice serves PUT /devices/{device}/address.
func (s *Server) registerDevice(r *http.Request) (any, error) {
	d, devices, err := s.deviceOf(r)
	if err != nil {
		return nil, err
	}

	var body struct{ Provider, Address string }
	decoder := json.NewDecoder(http.MaxBytesReader(nil, r.Body, 16<<10))
	if decoder.Decode(&body) != nil || decoder.More() {
		return nil, errs.Invalid(`to register a device for push notifications, send one JSON object of at most 16 KiB: ` +
			`{"provider":"<push provider name>","address":"<device token or push subscription>"}`)
	}

	d.Provider, d.Address = body.Provider, body.Address
	return noContent{}, devices.Register(r.Context(), d)
}

func (s *Server) unregisterDevice(r *http.Request) (any, error) {
	d, devices, err := s.deviceOf(r)
	if err != nil {
		return nil, err
	}
	return noContent{}, devices.Unregister(r.Context(), d.Recipient, d.ID)
}
