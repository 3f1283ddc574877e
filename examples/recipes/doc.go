// Package recipes shows how to build common features of job queues on the public API. Each file is one
// recipe, to be copied with its tables from schema.sql. The tests run them, also under injected faults:
//
//	go test -v ./examples/recipes
//
// For the limits of each recipe, see
// https://github.com/retryproof/retryproof/blob/main/docs/library/job-recipes.md.
package recipes
