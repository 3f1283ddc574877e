package rpc

import (
	"cmp"
	"time"

	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// NoStreams is the error message for a stream that has an idempotency key.
const NoStreams = "streams cannot be deduplicated; omit the idempotency key or use a unary method"

// statusCodes maps retryproof error codes to gRPC status codes. Codes that are not listed become
// UNAVAILABLE, which gRPC retry policies retry with the same metadata, and so with the same
// idempotency key.
var statusCodes = map[retrytype.Code]code.Code{
	retrytype.CodeKeyMissing:    code.Code_INVALID_ARGUMENT,
	retrytype.CodeKeyMalformed:  code.Code_INVALID_ARGUMENT,
	retrytype.CodeInvalid:       code.Code_INVALID_ARGUMENT,
	retrytype.CodeUnauthorized:  code.Code_UNAUTHENTICATED,
	retrytype.CodeForbidden:     code.Code_PERMISSION_DENIED,
	retrytype.CodeNotFound:      code.Code_NOT_FOUND,
	retrytype.CodeVoid:          code.Code_FAILED_PRECONDITION,
	retrytype.CodeStateChanged:  code.Code_FAILED_PRECONDITION,
	retrytype.CodeOtherRegion:   code.Code_FAILED_PRECONDITION,
	retrytype.CodeFailed:        code.Code_FAILED_PRECONDITION,
	retrytype.CodeKeyReused:     code.Code_FAILED_PRECONDITION,
	retrytype.CodeLimitExceeded: code.Code_FAILED_PRECONDITION,
	retrytype.CodeResultExpired: code.Code_ALREADY_EXISTS,
	retrytype.CodeTooLarge:      code.Code_RESOURCE_EXHAUSTED,
	retrytype.CodeRateLimited:   code.Code_RESOURCE_EXHAUSTED,
	retrytype.CodePermanent:     code.Code_INTERNAL,
	retrytype.CodeMisconfigured: code.Code_INTERNAL,
}

const domain = "github.com/retryproof/retryproof"

// describesKey reports whether detail, which comes from an RPC method's own error, has a retryproof code
// such as "in-progress" or "key-reused". A client would read such a code as the state of its own
// idempotency key.
func describesKey(detail any) bool {
	info, _ := detail.(*errdetails.ErrorInfo)
	return info.GetDomain() == domain && core.DescribesKey(retrytype.Code(info.GetReason()))
}

// Status converts an error of package retryproof to a google.rpc.Status, whose ErrorInfo holds the
// error code. It does not reveal the error's cause.
func Status(err error) *status.Status {
	problem := idempotency.ProblemOf(err)
	info := &errdetails.ErrorInfo{Reason: string(problem.Code), Domain: domain}
	if failure := core.FailureOf[*retryproof.Failure](err); failure != nil {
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
