# Checks beyond go vet; run them with "make lint". The repository's own rules are
# in internal/tidy and run with the tests.
version: "2"

run:
  timeout: 15m
  tests: true

linters:
  default: none
  enable:
    - bodyclose
    - copyloopvar
    - errcheck
    - errorlint
    - gocyclo
    - gosec
    - govet
    - ineffassign
    - misspell
    - nilerr
    - nolintlint
    - revive
    - rowserrcheck
    - sqlclosecheck
    - staticcheck
    - unconvert
    - unparam
    - unused
    - usestdlibvars
    - wastedassign
  settings:
    errcheck:
      exclude-functions: # reports for people: a failed write has nowhere to go
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    gocyclo:
      min-complexity: 25
    gosec:
      excludes:
        - G101 # credentials in the source: finds every constant with "key" in its name
        - G104 # unchecked errors: errcheck does that
        - G115 # integer conversions: too many false alarms on lengths and counts
    govet:
      enable:
        - nilness
        - unusedwrite
    nolintlint:
      require-explanation: true
      require-specific: true
      allow-unused: false
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: dot-imports
        - name: error-naming
        - name: error-return
        - name: errorf
        - name: exported
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: superfluous-else
        - name: time-naming
        - name: unexported-return
        - name: unreachable-code
        - name: var-declaration
    staticcheck:
      checks:
        - all
        - -ST1000 # package comments: revive and internal/tidy
        - -QF* # matters of taste
        - -ST1005 # errors that begin with a field's name: "Visibility must be …"
        - -ST1003 # names: the field's terms, for example payment_7 in tests
  exclusions:
    generated: strict
    warn-unused: false
    rules:
      - path: _test\.go|test/
        linters: [bodyclose, gocyclo, gosec, unparam, usestdlibvars]
      # A seed must give the same world, and the same crowd, again; and who runs kill9
      # names what it runs.
      - path: sim/|kill9/
        linters: [gosec]
        text: G404|G204
      # There the process or the trace comes first, as in the sentence.
      - path: sim/|worker/worker_test\.go
        linters: [revive]
        text: context-as-argument
      # Acts of a story: what one of them does not need, another does.
      - path: sim/story/
        linters: [unparam]
      # They are quoted in the docs. The quickstart listens on loopback and prints a number; the processor's address is a flag.
      - path: examples/(quickstart/main|orders/cards)\.go
        linters: [gosec]
        text: G114|G704|G705
      # Their files are named by whoever runs them.
      - path: (cmd|internal)/
        linters: [gosec]
        text: G304|G703
      # internal/tidy checks comments on constants: a group's comment speaks for the
      # group, and "Name: what it means" is a good comment.
      - linters: [revive]
        text: exported const

formatters:
  enable:
    - gofmt

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
