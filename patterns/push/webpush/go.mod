module github.com/retryproof/retryproof/patterns/push/webpush

go 1.26.0

require (
	github.com/SherClockHolmes/webpush-go v1.4.0
	github.com/retryproof/retryproof v0.0.0
)

require (
	github.com/golang-jwt/jwt/v5 v5.2.1 // indirect
	golang.org/x/crypto v0.61.0 // indirect
)

replace github.com/retryproof/retryproof => ../../..
