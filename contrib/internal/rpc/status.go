package rpc

import (
	"cmp"
	"errors"
	"time"

	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

// NoStreams is the error message for a stream that has an idempotency key.
const NoStreams = "streams cannot be deduplicated; omit the idempotency key or use a unary method"

// statusCodes maps retryproof error codes to gRPC status codes. Codes that are not listed become
// UNAVAILABLE, which gRPC retry policies retry with the same metadata, and so with the same
// idempotency key.
var statusCodes = map[retryproof.Code]code.Code{
	retryproof.CodeKeyMissing:    code.Code_INVALID_ARGUMENT,
	retryproof.CodeKeyMalformed:  code.Code_INVALID_ARGUMENT,
	retryproof.CodeInvalid:       code.Code_INVALID_ARGUMENT,
	retryproof.CodeUnauthorized:  code.Code_UNAUTHENTICATED,
	retryproof.CodeForbidden:     code.Code_PERMISSION_DENIED,
	retryproof.CodeNotFound:      code.Code_NOT_FOUND,
	retryproof.CodeVoid:          code.Code_FAILED_PRECONDITION,
	retryproof.CodeStateChanged:  code.Code_FAILED_PRECONDITION,
	retryproof.CodeOtherRegion:   code.Code_FAILED_PRECONDITION,
	retryproof.CodeFailed:        code.Code_FAILED_PRECONDITION,
	retryproof.CodeKeyReused:     code.Code_FAILED_PRECONDITION,
	retryproof.CodeLimitExceeded: code.Code_FAILED_PRECONDITION,
	retryproof.CodeResultExpired: code.Code_ALREADY_EXISTS,
	retryproof.CodeTooLarge:      code.Code_RESOURCE_EXHAUSTED,
	retryproof.CodeRateLimited:   code.Code_RESOURCE_EXHAUSTED,
	retryproof.CodePermanent:     code.Code_INTERNAL,
}

// Status converts an error of package retryproof to a google.rpc.Status, whose ErrorInfo holds the
// error code. It does not reveal the error's cause.
func Status(err error) *status.Status {
	problem := idempotency.ProblemOf(err)
	info := &errdetails.ErrorInfo{Reason: string(problem.Code), Domain: "github.com/retryproof/retryproof"}
	if failure, ok := errors.AsType[*retryproof.Failure](err); ok && problem.Code == retryproof.CodeFailed {
		info.Metadata = map[string]string{"failure_code": failure.Code}
	}

	details := []proto.Message{info}
	if problem.RetryAfter > 0 {
		delay := durationpb.New(time.Duration(problem.RetryAfter) * time.Second)
		details = append(details, &errdetails.RetryInfo{RetryDelay: delay})
	}

	s := &status.Status{
		Code:    int32(cmp.Or(statusCodes[problem.Code], code.Code_UNAVAILABLE)),
		Message: cmp.Or(problem.Detail, problem.Title),
	}
	for _, detail := range details {
		if packed, err := anypb.New(detail); err == nil { // fails only for invalid UTF-8
			s.Details = append(s.Details, packed)
		}
	}
	return s
}
