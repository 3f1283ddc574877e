package store

// Group commit internals, exported for tests.

type RowCache = rowCache

var NewBatch = newBatch
