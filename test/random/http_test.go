package random

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func (r *replica) addRoutes(keys *idempotency.Keys[store.DB], p *provider) {
	w := r.world
	txOptions := someOf[idempotency.TxOption](w, httpOptions, oneOf(w, idempotency.Serializable, idempotency.RepeatableRead))
	for _, option := range w.settings.route {
		txOptions = append(txOptions, option)
	}

	inTx := keys.Tx(r.handleOrder, txOptions...)
	if w.chance(30) {
		inTx = keys.TxMiddleware(txOptions...)(http.HandlerFunc(r.handleOrderPlainly))
	}
	served := r.runners[p].serve(keys, w.settings)
	moved := served
	if r.lacks(movedRoutes) {
		moved = inTx
	}

	r.routes.Handle("/tx/"+p.name, inTx)
	r.routes.Handle("/serve/"+p.name, served)
	r.routes.Handle("/serve/"+p.name+"/moved", moved)
	if w.has(viaMiddleware) {
		r.routes.Handle("/middleware/"+p.name, r.middleware(keys, p))
	}
}

func orderOf(request *http.Request) (o order) {
	check(json.NewDecoder(request.Body).Decode(&o))
	return o
}

func fingerprintOfBody(_ *http.Request, body []byte) (retrytype.Fingerprint, error) {
	var o order
	err := json.Unmarshal(body, &o)
	return retrytype.FingerprintOf(retrytype.Text("order", fmt.Sprint(o))), err
}

// handleOrder books an order under the name of the request that brought it.
func (r *replica) handleOrder(out http.ResponseWriter, request *http.Request, tx store.DB) error {
	w := r.world
	j := w.job(orderOf(request).Job)
	name := request.Header.Get("Request")

	status := oneOf(w, http.StatusCreated, http.StatusSeeOther)
	if j.declined {
		status = oneOf(w, http.StatusPaymentRequired, http.StatusGone)
	}
	early := w.chance(50)
	if early {
		out.WriteHeader(status)
	}

	if err := r.book(request.Context(), tx, j, name); err != nil {
		if early && j.declined {
			panic(plannedPanic) // a 4xx with an error would be sent, which the shop does not intend
		}
		return err
	}
	if !early && w.fault(failingCode, 10) {
		status = oneOf(w, http.StatusTooManyRequests, http.StatusLocked, http.StatusBadRequest)
		out.Header().Set("Retry-After", "1")
	}
	if !early {
		out.WriteHeader(status)
	}
	fmt.Fprint(out, name)
	if !j.declined && w.fault(failingCode, 5) {
		return errors.Join(errPlanned, r.write(request.Context(), tx, j, scrap, ""))
	}
	return nil
}

// handleOrderPlainly is an ordinary handler, which can report an error only with its status.
func (r *replica) handleOrderPlainly(out http.ResponseWriter, request *http.Request) {
	tx, _ := r.client.Tx(request.Context())
	if err := r.handleOrder(out, request, tx); err != nil {
		http.Error(out, "try again", http.StatusInternalServerError)
	}
}

// middleware returns a handler that calls a provider itself, behind keys.Middleware.
func (r *replica) middleware(keys *idempotency.Keys[store.DB], p *provider) http.Handler {
	s := r.world.settings
	external := idempotency.External{Repeat: p.repeat(r), KeyFormat: p.settings.keyFormat, TrustRejections: p.sendsOnce()}
	if p.searchable {
		external.Lookup = func(ctx context.Context, key, _ string) (*idempotency.Response, error) {
			reply, err := p.lookup(ctx, key)
			if err != nil && !isDecline(err) {
				return nil, err
			}
			return finalResponse(reply, err), nil
		}
	}
	if s.customRendered {
		external.Pending = func(retrytype.ID) idempotency.Response { return idempotency.Response{} }
	}

	handle := func(out http.ResponseWriter, request *http.Request) {
		ctx := request.Context()
		reply, err := p.call(ctx, r, idempotency.DerivedKey(ctx), orderOf(request))

		noEffect := isNoEffect(err)
		if s.reportsOutcome || noEffect && !external.TrustRejections {
			idempotency.Report(ctx, err)
		}

		switch response := finalResponse(reply, err); {
		case response != nil:
			out.WriteHeader(response.Status)
			_, _ = out.Write(response.Body)
		case noEffect:
			out.WriteHeader(http.StatusTooManyRequests)
		case ctx.Err() != nil: // many handlers take this for a disconnect, and write nothing
		case external.TrustRejections:
			out.WriteHeader(http.StatusBadGateway)
		default:
			out.WriteHeader(oneOf(r.world, 502, 400, 401, 424, 429))
		}
	}
	return must(keys.Middleware("legacy-"+p.name, external, s.route...)).Handler(http.HandlerFunc(handle))
}

// finalResponse returns the response for a conclusive reply of a provider, and otherwise nil.
func finalResponse(reply *receipt, err error) *idempotency.Response {
	if isDecline(err) {
		return &idempotency.Response{Status: http.StatusPaymentRequired}
	}
	if reply == nil || reply.Reference == "" {
		return nil
	}
	return &idempotency.Response{Status: http.StatusOK, Body: []byte(bookingOf(*reply))}
}

// post sends a job's request, or with query its status check, and interprets the response.
func (r *replica) post(ctx context.Context, j *job, in order, name, query string) response {
	// A retry may encode the same request differently.
	body := must(json.MarshalIndent(in, "", oneOf(r.world, "", " ")))
	method, path, _ := strings.Cut(j.scope.Endpoint, " ")

	request := httptest.NewRequestWithContext(ctx, method, path+query, bytes.NewReader(body))
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("User", j.scope.Caller)
	request.Header.Set("Request", name)
	request.Header.Set("Delivery", string(j.scope.Key))
	request.Header.Set(idempotency.HeaderKey, string(j.scope.Key))
	if r.world.sometimes(doubleTaps, 30) {
		request.Header.Set("Prefer", "wait=3")
	}

	recorder := httptest.NewRecorder()
	r.routes.ServeHTTP(recorder, request)
	problem, _ := idempotency.ParseProblem(recorder.Body.Bytes())
	r.world.log(j.Job, "%s responds with %d %s %s", r, recorder.Code, problem.Code, problem.Detail)
	return interpretHTTP(recorder)
}

func interpretHTTP(recorder *httptest.ResponseRecorder) response {
	if problem, ok := idempotency.ParseProblem(recorder.Body.Bytes()); ok {
		switch problem.Code {
		case retrytype.CodeUnknown, retrytype.CodeInProgress:
			return response{status: pending}
		}
		return interpret("", retrytype.Reject(problem.Code, problem.Detail, nil))
	}

	// A status check, or a replay without its body.
	var summary struct{ State retrytype.State }
	if json.Unmarshal(recorder.Body.Bytes(), &summary) == nil && summary.State.Final() {
		return response{status: statusOf[summary.State]}
	}

	switch recorder.Code {
	case http.StatusOK, http.StatusCreated, http.StatusSeeOther:
		return response{status: succeeded, value: strings.Trim(recorder.Body.String(), "\"\n")}
	case http.StatusPaymentRequired, http.StatusGone, http.StatusFailedDependency:
		if recorder.Header().Get(idempotency.HeaderExpires) == "" {
			return response{status: notDone} // it was not stored, so a retry runs again
		}
		return response{status: failed}
	case http.StatusTooManyRequests, http.StatusLocked, http.StatusBadRequest, http.StatusInternalServerError:
		return response{status: notDone}
	}
	return response{status: pending, promised: recorder.Code == http.StatusAccepted}
}

var statusOf = map[retrytype.State]status{
	retrytype.StateSucceeded: succeeded,
	retrytype.StateFailed:    failed,
	retrytype.StateVoid:      voided,
}
