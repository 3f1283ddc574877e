// Package tidy checks the repository conventions that golangci-lint does not cover:
//
//	go test ./internal/testing/tidy
//
// To add a rule, list it in [Rules] and add testdata/NAME.txt with passing and failing examples.
//
// Rules read the source of every module and need no network. They catch mistakes, not
// deliberate evasion such as a channel hidden behind another package's named type.
package tidy
