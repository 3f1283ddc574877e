module github.com/retryproof/retryproof/contrib/echo

go 1.26.0

replace github.com/retryproof/retryproof => ../..

require (
	github.com/labstack/echo/v5 v5.5.0
	github.com/retryproof/retryproof v0.0.0-00010101000000-000000000000
)
