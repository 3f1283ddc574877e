module github.com/retryproof/retryproof/payments

go 1.26.0

require (
	github.com/retryproof/retryproof v0.0.0
	github.com/stripe/stripe-go/v85 v85.0.0
)

require github.com/stretchr/testify v1.12.1 // indirect

replace github.com/retryproof/retryproof => ..
