// Package js embeds the browser client so that a Go server can serve it.
//
// Like the API for driver authors, this package may change in a minor release.
package js

import "embed"

// Files holds retryproof.js, an ES module without dependencies.
//
//go:embed retryproof.js
var Files embed.FS
