module github.com/retryproof/retryproof/contrib/connect2

go 1.26.0

replace github.com/retryproof/retryproof => ../..

require (
	connectrpc.com/connect/v2 v2.2.1
	github.com/retryproof/retryproof v0.0.0
	google.golang.org/protobuf v1.36.12
)

require google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // indirect

require github.com/retryproof/retryproof/contrib/internal/rpc v0.0.0

replace github.com/retryproof/retryproof/contrib/internal/rpc => ../internal/rpc
