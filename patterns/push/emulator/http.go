package emulator

import (
	"cmp"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

// maxRequestBytes limits a request body, and the error response that a client reads. It is well
// above the size of a notification, because JSON escaping can expand one byte to six.
const maxRequestBytes = 16 << 10

// screenLimit caps the notifications listed in a response to GET /screen/{to}. The counts in that
// response still cover all notifications on the device.
const screenLimit = 100

// Handler serves the emulated push provider over HTTP:
//
//	POST   /send               {"to","replace_id","title","body"} → 204
//	GET    /screen/{to}        the notifications on one device
//	GET    /totals             {"shown","alerts"}
//	POST   /_emulator/faults   {"kind","next","delay_ms","to"} → 201
//	GET    /_emulator/faults   {"faults":[…]}
//	DELETE /_emulator/faults   → 204
//
// Errors are problem documents (RFC 9457) with a "code". [FaultLoseReply] closes the connection.
func (e *Emulator) Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /send", e.serveSend)
	mux.Handle("GET /screen/{to}", e.ScreenHandler())
	mux.HandleFunc("GET /totals", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, e.Totals())
	})

	mux.HandleFunc("POST /_emulator/faults", e.serveAddFault)
	mux.HandleFunc("GET /_emulator/faults", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, map[string]any{"faults": e.Faults()})
	})
	mux.HandleFunc("DELETE /_emulator/faults", func(w http.ResponseWriter, _ *http.Request) {
		e.ClearFaults()
		w.WriteHeader(http.StatusNoContent)
	})
	return mux
}

// ScreenHandler serves the notifications on one device, newest first. It takes the recipient from
// the path wildcard or query parameter "to". Use it to expose screens without the other endpoints.
func (e *Emulator) ScreenHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		to := cmp.Or(r.PathValue("to"), r.URL.Query().Get("to"))
		if to == "" || len(to) > maxTo {
			idempotency.ProblemOf(invalid(`"to" (the recipient) is empty or too long`)).Write(w)
			return
		}

		shown, alerts := e.Screen(to), int64(0)
		for _, s := range shown {
			alerts += s.Alerts
		}
		writeJSON(w, http.StatusOK, map[string]any{
			"to":            to,
			"shown":         len(shown),
			"alerts":        alerts,
			"notifications": append([]Shown{}, shown[:min(len(shown), screenLimit)]...), // never null
		})
	})
}

func (e *Emulator) serveSend(w http.ResponseWriter, r *http.Request) {
	var m message
	err := readJSON(w, r, &m)
	if err == nil {
		err = e.Send(r.Context(), push.Notification{To: m.To, ReplaceID: m.ReplaceID, Title: m.Title, Body: m.Body})
	}

	switch {
	case errors.Is(err, errReplyLost):
		panic(http.ErrAbortHandler) // makes net/http close the connection
	case err != nil:
		idempotency.ProblemOf(err).Write(w)
	default:
		w.WriteHeader(http.StatusNoContent)
	}
}

func (e *Emulator) serveAddFault(w http.ResponseWriter, r *http.Request) {
	var f Fault
	err := readJSON(w, r, &f)
	if err == nil {
		err = e.AddFault(f)
	}

	if err != nil {
		idempotency.ProblemOf(err).Write(w)
		return
	}
	writeJSON(w, http.StatusCreated, map[string]any{"faults": e.Faults()})
}

// readJSON decodes exactly one JSON object without unknown fields, ignoring Content-Type.
func readJSON(w http.ResponseWriter, r *http.Request, into any) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxRequestBytes))
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return retrytype.Reject(retrytype.CodeTooLarge, "the body is longer than 16 KiB", nil)
	}
	if err := cmp.Or(err, codec.DecodeStrict(body, into)); err != nil {
		return invalid(err.Error())
	}
	return nil
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // the status is already sent, so an error cannot be reported
}
