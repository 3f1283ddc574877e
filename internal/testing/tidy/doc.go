// Package tidy checks the repository conventions that golangci-lint does not cover:
//
//	go test ./internal/testing/tidy
//
// Prefer a linter if one can express the rule. These come close, but cannot:
//
//   - forbidigo matches identifiers. It does not see a go statement, a range over a map, SQL in a
//     string, the message of a skip, or whether a sleep is inside synctest.Test.
//   - revive requires comments on exported declarations, but not on their fields.
//   - exhaustruct checks the struct that is written, so it misses a field that only the source has.
//   - depguard knows directories, not modules, and gomoddirectives does not check require lines.
//   - No linter reads Markdown, or checks the names of tests against a pattern.
//
// To add a rule, list it in [Rules] and add testdata/NAME.txt with passing and failing examples.
//
// Rules read the source of every module and need no network. They catch mistakes, not
// deliberate evasion such as a channel hidden behind another package's named type.
package tidy
