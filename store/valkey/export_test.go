package valkey

// ErrBreakerOpen is exported for tests.
var ErrBreakerOpen = errBreakerOpen
