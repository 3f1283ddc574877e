module github.com/retryproof/retryproof/patterns/push/apns

go 1.26.0

require (
	github.com/retryproof/retryproof v0.0.0
	github.com/sideshow/apns2 v0.25.0
)

require (
	github.com/golang-jwt/jwt/v4 v4.5.2 // indirect
	golang.org/x/net v0.65.0 // indirect
	golang.org/x/text v0.45.0 // indirect
)

replace github.com/retryproof/retryproof => ../../..
