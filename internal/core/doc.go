// Package core holds the helpers that the root package shares with the packages that it imports.
package core
