module github.com/retryproof/retryproof/contrib/grpc

go 1.26.0

replace github.com/retryproof/retryproof => ../..

require (
	github.com/retryproof/retryproof v0.0.0
	google.golang.org/grpc v1.86.0
)

require (
	google.golang.org/genproto/googleapis/rpc v0.0.0-20261221170044-6871568f69e5 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
)

require (
	github.com/retryproof/retryproof/contrib/internal/rpc v0.0.0
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/sys v0.51.0 // indirect
	golang.org/x/text v0.45.0 // indirect
)

replace github.com/retryproof/retryproof/contrib/internal/rpc => ../internal/rpc
