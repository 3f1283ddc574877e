package sequence

// Exported for tests.
var (
	Next  = next
	Check = checkWrite
)
