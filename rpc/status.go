package rpc

import (
	"cmp"
	"net/http"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	retryclient "github.com/retryproof/retryproof/idempotency/client"
)

// The codes of google.rpc.Code that are named here; gRPC and Connect share them.
const (
	invalidArgument    = 3
	notFound           = 5
	alreadyExists      = 6
	permissionDenied   = 7
	resourceExhausted  = 8
	failedPrecondition = 9
	aborted            = 10
	outOfRange         = 11
	unimplemented      = 12
	internal           = 13
	unavailable        = 14
	unauthenticated    = 16
)

// httpStatus is the HTTP status that means for a key what a code means: 422 and 404 are the last word, 400,
// 401, 403, 405 and 429 free the key when nothing has begun, and 500 says that the outcome is not known. See
// idempotency.DefaultClassify.
func httpStatus(code int32) int {
	switch code {
	case 0:
		return http.StatusOK
	case invalidArgument:
		return http.StatusBadRequest
	case notFound:
		return http.StatusNotFound
	case alreadyExists, failedPrecondition, outOfRange:
		return http.StatusUnprocessableEntity
	case permissionDenied:
		return http.StatusForbidden
	case resourceExhausted, aborted:
		return http.StatusTooManyRequests
	case unimplemented:
		return http.StatusMethodNotAllowed
	case unauthenticated:
		return http.StatusUnauthorized
	}
	return http.StatusInternalServerError
}

// refusal is an answer that is not the method's. Its reason and its delay are also for programs: google.rpc.ErrorInfo
// and RetryInfo.
func refusal(code int32, reason, message string, retryAfter time.Duration) Reply {
	s := &spb.Status{Code: code, Message: message}
	details := []proto.Message{&errdetails.ErrorInfo{Reason: reason, Domain: "github.com/retryproof/retryproof"}}
	if retryAfter > 0 {
		details = append(details, &errdetails.RetryInfo{RetryDelay: durationpb.New(retryAfter)})
	}
	for _, d := range details {
		if packed, err := anypb.New(d); err == nil { // they always can be
			s.Details = append(s.Details, packed)
		}
	}
	return Reply{Status: s}
}

// refusal translates an answer of package idempotency.
func (x *exchange) refusal() Reply {
	wait, _ := retryclient.ParseRetryAfter(x.header.Get("Retry-After"), time.Time{})
	p, _ := idempotency.ParseProblem(x.body)
	code := int32(unavailable)
	switch x.status {
	case http.StatusBadRequest:
		code = invalidArgument
	case http.StatusUnauthorized:
		code = unauthenticated
	case http.StatusForbidden:
		code = permissionDenied
	case http.StatusRequestEntityTooLarge, http.StatusTooManyRequests:
		code = resourceExhausted
	case http.StatusUnprocessableEntity:
		code = failedPrecondition
	case http.StatusConflict:
		if p.Code != retryproof.CodeInProgress {
			code = failedPrecondition
		}
	case http.StatusOK: // done, and the record has no response any more
		return refusal(alreadyExists, "not-kept", "the call is done; its response is no longer kept", 0)
	case http.StatusAccepted:
		return refusal(unavailable, string(retryproof.CodeUnknown), "it is not known yet whether the call took effect; send it again with the same key", wait)
	}
	return refusal(code, string(p.Code), cmp.Or(p.Detail, p.Title), wait)
}
