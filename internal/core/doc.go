// Package core defines the types shared by the root package and the packages that it imports.
// The root package re-exports them as aliases; all other code should use those names.
//
// The package reads no clock and no randomness, so the same input produces the same IDs in every
// process, Region and version.
package core
