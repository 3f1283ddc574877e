package psp

// Exported for tests.
const (
	MaxKey       = maxKey
	MaxReference = maxReference
)
