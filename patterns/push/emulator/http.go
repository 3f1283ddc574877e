package emulator

import (
	"encoding/json"
	"errors"
	"io"
	"math"
	"net/http"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

// maxRequestBytes limits a request body, and the error response that a client reads. It is well
// above the size of a notification, because JSON escaping can expand one byte to six.
const maxRequestBytes = 16 << 10

// screenLimit caps the notifications listed in a response to GET /screen/{to}. The counts in that
// response still cover all notifications on the device.
const screenLimit = 100

type sendRequest struct {
	To        string `json:"to"`
	ReplaceID string `json:"replace_id,omitempty"`
	Title     string `json:"title"`
	Body      string `json:"body"`
}

type screenJSON struct {
	To            string  `json:"to"`
	Shown         int     `json:"shown"`
	Alerts        int64   `json:"alerts"`
	Notifications []Shown `json:"notifications"` // newest first, at most screenLimit
}

type faultJSON struct {
	Kind    FaultKind `json:"kind"`
	Next    int       `json:"next"`
	DelayMS int64     `json:"delay_ms,omitempty"`
	To      string    `json:"to,omitempty"`
}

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
	mux.HandleFunc("GET /screen/{to}", func(w http.ResponseWriter, r *http.Request) {
		e.serveScreen(w, r.PathValue("to"))
	})

	mux.HandleFunc("GET /totals", func(w http.ResponseWriter, _ *http.Request) {
		t := e.Totals()
		writeJSON(w, http.StatusOK, map[string]int64{"shown": t.Shown, "alerts": t.Alerts})
	})

	mux.HandleFunc("POST /_emulator/faults", e.serveAddFault)
	mux.HandleFunc("GET /_emulator/faults", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, map[string]any{"faults": faultsJSON(e.Faults())})
	})

	mux.HandleFunc("DELETE /_emulator/faults", func(w http.ResponseWriter, _ *http.Request) {
		e.ClearFaults()
		w.WriteHeader(http.StatusNoContent)
	})
	return mux
}

// ScreenHandler serves the same response as GET /screen/{to}, taking the recipient from the query
// parameter "to". Use it to expose screens without the other endpoints.
func (e *Emulator) ScreenHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && r.Method != http.MethodHead {
			w.Header().Set("Allow", "GET, HEAD")
			writeProblem(w, http.StatusMethodNotAllowed, "method-not-allowed", "use GET or HEAD")
			return
		}
		e.serveScreen(w, r.URL.Query().Get("to"))
	})
}

func (e *Emulator) serveSend(w http.ResponseWriter, r *http.Request) {
	var in sendRequest
	if !readJSON(w, r, &in) {
		return
	}

	err := e.Send(r.Context(), push.Notification{
		To:        in.To,
		ReplaceID: in.ReplaceID,
		Title:     in.Title,
		Body:      in.Body,
	})
	if errors.Is(err, errReplyLost) {
		panic(http.ErrAbortHandler) // makes net/http close the connection
	}
	if err != nil {
		writeError(w, err)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func (e *Emulator) serveScreen(w http.ResponseWriter, to string) {
	if to == "" || len(to) > MaxToBytes {
		writeProblem(w, http.StatusBadRequest, retrytype.CodeInvalid, `"to" (the recipient) is empty or too long`)
		return
	}
	shown := e.Screen(to)
	out := screenJSON{To: to, Shown: len(shown), Notifications: shown[:min(len(shown), screenLimit)]}
	for _, s := range shown {
		out.Alerts += s.Alerts
	}
	writeJSON(w, http.StatusOK, out)
}

func (e *Emulator) serveAddFault(w http.ResponseWriter, r *http.Request) {
	var in faultJSON
	if !readJSON(w, r, &in) {
		return
	}
	if in.DelayMS < 0 || in.DelayMS > maxDelay.Milliseconds() {
		writeProblem(
			w,
			http.StatusBadRequest,
			retrytype.CodeInvalid,
			"delay_ms is negative or longer than 10 minutes",
		)
		return
	}

	f := Fault{
		Kind:  in.Kind,
		Next:  in.Next,
		Delay: time.Duration(in.DelayMS) * time.Millisecond,
		To:    in.To,
	}
	if err := e.AddFault(f); err != nil {
		writeError(w, err)
		return
	}
	writeJSON(w, http.StatusCreated, map[string]any{"faults": faultsJSON(e.Faults())})
}

func faultsJSON(faults []Fault) []faultJSON {
	out := []faultJSON{}
	for _, f := range faults {
		out = append(out, faultJSON{
			Kind:    f.Kind,
			Next:    f.Next,
			DelayMS: f.Delay.Milliseconds(),
			To:      f.To,
		})
	}
	return out
}

// readJSON decodes exactly one JSON object without unknown fields, ignoring Content-Type. On
// failure it writes an error response and returns false.
func readJSON(w http.ResponseWriter, r *http.Request, into any) bool {
	d := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxRequestBytes))
	d.DisallowUnknownFields()
	err := d.Decode(into)
	if err == nil {
		if _, err = d.Token(); errors.Is(err, io.EOF) {
			return true
		}
		err = errors.Join(errors.New("unexpected data after the JSON object"), err)
	}
	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		writeProblem(
			w,
			http.StatusRequestEntityTooLarge,
			retrytype.CodeTooLarge,
			"the body is longer than 16 KiB",
		)
	} else {
		writeProblem(w, http.StatusBadRequest, retrytype.CodeInvalid, err.Error())
	}
	return false
}

func writeError(w http.ResponseWriter, err error) {
	var e *retrytype.Error
	if !errors.As(err, &e) {
		e = &retrytype.Error{Code: retrytype.CodeUnknown, Message: "the push provider failed"}
	}

	status := http.StatusInternalServerError
	if e.Outcome == retrytype.NotDone {
		status = http.StatusServiceUnavailable
		if e.Code == retrytype.CodeInvalid {
			status = http.StatusBadRequest
		}
	}
	if e.RetryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(math.Ceil(e.RetryAfter.Seconds()))))
	}
	writeProblem(w, status, e.Code, e.Error())
}

// writeProblem writes an RFC 9457 error response. If package idempotency has no title for code, the
// title is the HTTP status text.
func writeProblem(w http.ResponseWriter, status int, code retrytype.Code, detail string) {
	p := idempotency.ProblemOf(retrytype.Reject(code, detail, nil))
	if p.Code != code {
		p.Type, p.Code, p.Title = idempotency.ProblemBase+string(code), code, http.StatusText(status)
	}
	p.Status, p.RetryAfter = status, 0
	if seconds, err := strconv.Atoi(w.Header().Get("Retry-After")); err == nil {
		p.RetryAfter = seconds
	}
	w.Header().Set("X-Content-Type-Options", "nosniff")
	p.Write(w)
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v) // the status is already sent, so an error cannot be reported
}
