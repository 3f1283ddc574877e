# Run with scripts/lint.sh; tested by scripts/lint_test.sh. Conventions that no linter covers
# are checked by internal/testing/tidy.
version: "2"

run:
  allow-parallel-runners: true
  relative-path-mode: cfg
  tests: true
  build-tags: [integration]

linters:
  default: none
  enable:
    - bodyclose
    - copyloopvar
    - depguard
    - errcheck
    - errorlint
    - forbidigo
    - funlen
    - gocyclo
    - godox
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
    depguard:
      rules:
        # Imports point one way: test, bench, examples, cmd, payments/sim, payments, patterns, the
        # library. Tests count too, because their imports become requirements of the module.
        library:
          files:
            - "$all"
            - "!${config-path}/patterns/**"
            - "!${config-path}/queue/kafka/kafkastream/**"
            - "!${config-path}/payments/**"
            - "!${config-path}/cmd/**"
            - "!${config-path}/examples/**"
            - "!${config-path}/bench/**"
            - "!${config-path}/test/**"
          deny:
            - pkg: github.com/retryproof/retryproof/patterns
              desc: &library the library must not depend on code that is built on it
            - {pkg: github.com/retryproof/retryproof/payments, desc: *library}
            - {pkg: github.com/retryproof/retryproof/cmd, desc: *library}
            - {pkg: github.com/retryproof/retryproof/examples, desc: *library}
            - {pkg: github.com/retryproof/retryproof/bench, desc: *library}
            - {pkg: github.com/retryproof/retryproof/test, desc: *library}
        patterns:
          files:
            - "${config-path}/patterns/**"
            - "${config-path}/queue/kafka/kafkastream/**"
          deny:
            - pkg: github.com/retryproof/retryproof/payments
              desc: &patterns patterns may depend only on the library and on each other
            - {pkg: github.com/retryproof/retryproof/cmd, desc: *patterns}
            - {pkg: github.com/retryproof/retryproof/examples, desc: *patterns}
            - {pkg: github.com/retryproof/retryproof/bench, desc: *patterns}
            - {pkg: github.com/retryproof/retryproof/test, desc: *patterns}
        payments:
          files:
            - "${config-path}/payments/**"
            - "!${config-path}/payments/sim/**"
          deny:
            - pkg: github.com/retryproof/retryproof/payments/sim
              desc: &payments the payment service must not depend on the programs that run it
            - {pkg: github.com/retryproof/retryproof/cmd, desc: *payments}
            - {pkg: github.com/retryproof/retryproof/examples, desc: *payments}
            - {pkg: github.com/retryproof/retryproof/bench, desc: *payments}
            - {pkg: github.com/retryproof/retryproof/test, desc: *payments}
        sim:
          files:
            - "${config-path}/payments/sim/**"
          deny:
            - pkg: github.com/retryproof/retryproof/cmd
              desc: &sim the simulator must not depend on the programs that run it
            - {pkg: github.com/retryproof/retryproof/examples, desc: *sim}
            - {pkg: github.com/retryproof/retryproof/bench, desc: *sim}
            - {pkg: github.com/retryproof/retryproof/test, desc: *sim}
        cmd:
          files:
            - "${config-path}/cmd/**"
          deny:
            - pkg: github.com/retryproof/retryproof/examples
              desc: &cmd commands must not depend on examples, benchmarks or test suites
            - {pkg: github.com/retryproof/retryproof/bench, desc: *cmd}
            - {pkg: github.com/retryproof/retryproof/test, desc: *cmd}
        examples:
          files:
            - "${config-path}/examples/**"
          deny:
            - pkg: github.com/retryproof/retryproof/bench
              desc: &examples examples must not depend on benchmarks or test suites
            - {pkg: github.com/retryproof/retryproof/test, desc: *examples}
        payments-core:
          files:
            - "${config-path}/payments/*.go"
            - "${config-path}/payments/internal/**"
            - "${config-path}/payments/ledger/**"
            - "${config-path}/payments/psp/**"
            - "!$test"
          deny:
            - pkg: github.com/retryproof/retryproof/payments/httpapi
              desc: &payments-core the core must not depend on the packages that are built on it
            - {pkg: github.com/retryproof/retryproof/payments/app, desc: *payments-core}
            - {pkg: github.com/retryproof/retryproof/payments/repair, desc: *payments-core}
            - {pkg: github.com/retryproof/retryproof/payments/totals, desc: *payments-core}
        payments-jobs:
          files:
            - "${config-path}/payments/repair/**"
            - "${config-path}/payments/totals/**"
            - "!$test"
          deny:
            - pkg: github.com/retryproof/retryproof/payments/httpapi
              desc: &payments-jobs background jobs must not depend on the HTTP API or the wiring
            - {pkg: github.com/retryproof/retryproof/payments/app, desc: *payments-jobs}
        public-api:
          files:
            - "${config-path}/payments/**"
            - "!${config-path}/payments/sim/**"
            - "${config-path}/cmd/retryproof/internal/proxy/**"
            - "!$test"
          deny:
            - pkg: github.com/retryproof/retryproof/internal/
              desc: the payment service and the proxy may use only the library's public API
        storage:
          files:
            - "${config-path}/store/**"
            - "${config-path}/queue/**"
            - "!$test"
          deny:
            - pkg: github.com/retryproof/retryproof/internal/engine
              desc: &storage drivers store rows and messages without interpreting them
            - {pkg: github.com/retryproof/retryproof/internal/inbox, desc: *storage}
            - {pkg: github.com/retryproof/retryproof/internal/outbox, desc: *storage}
        drivers:
          files:
            - "$all"
            - "!${config-path}/bench/**"
            - "!${config-path}/cmd/**"
            - "!${config-path}/examples/**"
            - "!${config-path}/test/**"
            - "!${config-path}/payments/sim/**"
            - "!${config-path}/**test/**"
            - "!${config-path}/queue/nats/embedded/**"
            - "!${config-path}/queue/kafka/kafkastream/**"
            - "!$test"
          deny:
            - pkg: github.com/retryproof/retryproof/store/dynamodb
              desc: &drivers accept an interface and let the application choose the driver
            - {pkg: github.com/retryproof/retryproof/store/etcd, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/store/mysql, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/store/memory, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/store/postgres, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/store/sqlite, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/store/valkey, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/queue/kafka, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/queue/memory, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/queue/nats, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/queue/rabbitmq, desc: *drivers}
            - {pkg: github.com/retryproof/retryproof/queue/sqs, desc: *drivers}
        test-code:
          files:
            - "$all"
            - "!${config-path}/**test/**"
            - "!${config-path}/internal/testing/**"
            - "!${config-path}/examples/saga/emulators/**"
            - "!$test"
          deny:
            - pkg: testing
              desc: &test-code production code must not import test support
            - {pkg: net/http/httptest, desc: *test-code}
            - {pkg: github.com/retryproof/retryproof/clock/clocktest, desc: *test-code}
            - {pkg: github.com/retryproof/retryproof/internal/testing, desc: *test-code}
            - {pkg: github.com/retryproof/retryproof/queue/queuetest, desc: *test-code}
            - {pkg: github.com/retryproof/retryproof/store/storetest, desc: *test-code}
    errcheck:
      exclude-functions: # a failed write to the terminal cannot be reported
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    forbidigo: # keeps simulated code deterministic; the exclusions below limit it to that code
      analyze-types: true
      forbid:
        - pattern: ^time\.(Now|Since|Until|Sleep|After|AfterFunc|NewTimer|NewTicker|Tick)$
          msg: use the injected clock.Clock
        - pattern: ^context\.(WithTimeout\w*|WithDeadline\w*|AfterFunc)$
          msg: use Clock.WithTimeout
        - pattern: ^(rand\.(\w*(Int|Uint|Float)\w*|N|Perm|Shuffle|Read|Reader|Text)|maphash\.\w+)$
          msg: use the injected random source
        - pattern: ^(sync\.(Cond|NewCond|WaitGroup|Map)|runtime\.(Gosched|Goexit))$
          msg: the simulator cannot control its scheduling or order
    funlen:
      lines: 100
      statements: -1
      ignore-comments: false
    godox:
      keywords: [TODO, FIXME, XXX]
    gocyclo:
      min-complexity: 30
    gosec:
      excludes:
        - G101 # hard-coded credentials: matches every constant with "key" in its name
        - G104 # unchecked errors: covered by errcheck
        - G115 # integer conversions: too many false positives on lengths and counts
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
        - name: file-length-limit
          arguments: [{max: 500}]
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
        - -ST1000 # package comments: covered by revive
        - -QF* # optional refactorings
        - -ST1005 # capitalized errors: some start with a field name: "Visibility must be …"
        - -ST1003 # underscores: tests use IDs such as payment_7
  exclusions:
    generated: strict
    warn-unused: false
    rules:
      # Simulated code. internal/testing/tidy uses the same pattern.
      - path-except: ^((idempotency|payments/sim|retrytype|saga|webhook)/.*|internal/(backoff|buffered|client|clip|codec|core|engine|inbox|manifest|outbox|periodic|restore|rowsort|step|worker)/|payments/((app|httpapi|internal/\w+|ledger|psp|psp/emulator|repair|totals)/)?|patterns/\w+/(emulator/)?|(queue|store)/(memory/)?)?\w+\.go$
        linters: [forbidigo]
      # The simulator does not use group commit.
      - path: ^store/group\.go
        linters: [forbidigo]
        text: (sync|context|runtime)\.
      - path: _test\.go
        linters: [forbidigo, funlen]
      - path: _test\.go|test/
        linters: [bodyclose, gocyclo, gosec, unparam, usestdlibvars]
      # Runs must be reproducible from a seed.
      - path: payments/sim/
        linters: [gosec]
        text: G404|G204
      # These helpers take the simulated process or the trace as their first argument.
      - path: payments/sim/|worker/worker_test\.go
        linters: [revive]
        text: context-as-argument
      # Story steps share signatures, and not every step uses every parameter.
      - path: payments/sim/story/
        linters: [unparam]
      # Examples are kept short for the docs. They listen on loopback and take URLs from flags.
      - path: ^examples/
        linters: [gosec]
        text: G114|G704|G705
      # File paths come from the user who runs the program.
      - path: (cmd|internal)/
        linters: [gosec]
        text: G304|G703
      # Constants may be documented as "Name: meaning".
      - linters: [revive]
        text: comment on exported const

formatters:
  enable:
    - gofmt

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
