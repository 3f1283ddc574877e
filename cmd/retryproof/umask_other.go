//go:build !unix

package main

// keepPrivate is for systems with modes of files.
func keepPrivate() {}
