package deadline

// Exported for tests.
var (
	ParseFirstSent = parseFirstSent
	ParseTraceID   = parseTraceID
)
