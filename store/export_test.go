package store

// Group commit internals, exported for tests.

type RowCache = rowCache

var NewBatch = newBatch

// Format is the version of the stored format.
const Format = format
