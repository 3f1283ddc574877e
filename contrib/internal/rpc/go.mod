module github.com/retryproof/retryproof/contrib/internal/rpc

go 1.26.0

replace github.com/retryproof/retryproof => ../../..

require (
	github.com/retryproof/retryproof v0.0.0
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5
	google.golang.org/protobuf v1.36.12
)
