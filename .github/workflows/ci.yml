name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 5 * * 1" # runs the weekly job, and finds newly published vulnerabilities
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  # Without the event's name, a push would replace a weekly run that is still queued.
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: Go only (${{ matrix.os }}, Go ${{ matrix.go }})
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-15]
        go: ["1.26", stable] # the oldest supported release, and the newest
    runs-on: ${{ matrix.os }}
    timeout-minutes: 30
    env:
      CGO_ENABLED: "0"
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with:
          go-version: ${{ matrix.go }}
          cache-dependency-path: "**/go.sum"
      - run: scripts/test.sh
      - name: Check that the code and its tests compile for Windows
        if: runner.os == 'Linux'
        run: GOOS=windows go vet -tags integration work

  # The library relies on internals of net/http and encoding/json, so test a release of Go before users get it.
  next-go:
    name: Go only (release candidate)
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    env:
      CGO_ENABLED: "0"
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with:
          go-version: stable
          cache-dependency-path: "**/go.sum"
      - name: Run the short tests, if a release candidate is out
        shell: bash
        run: |
          newest=$(curl -fsS 'https://go.dev/dl/?mode=json&include=all' | jq -r '.[0].version')
          if [[ $newest == *rc* ]]; then GOTOOLCHAIN=$newest scripts/test.sh; fi

  vulnerabilities:
    name: Known vulnerabilities
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-go@924ae3a1cded613372ab5595356fb5720e22ba16 # v6.5.0
        with:
          go-version: "1.26"
          check-latest: true
          cache-dependency-path: "**/go.sum"
      - run: scripts/each-module.sh "$PWD/scripts/vulncheck.sh"

  # Together, these jobs run what scripts/test.sh --all runs. A test in internal/testing/tidy checks that.
  groups:
    name: ${{ matrix.part.name }} (Go ${{ matrix.go }})
    strategy:
      fail-fast: false
      matrix:
        go: ["1.26", "1.27"]
        part:
          # These groups are one run of the Go tests, and some tests need a server and a browser at once.
          - name: Real servers, browser and race detector
            groups: go,long,services,browser,interop,race
            minutes: 120
          - name: MySQL 8.4 and the newest PostgreSQL
            groups: versions
            minutes: 60
          - name: River, Temporal and JetStream
            groups: engines
            minutes: 30
          - name: Flink
            groups: flink
            minutes: 45
          - name: JavaScript
            groups: js
            minutes: 20
          - name: Lint
            groups: lint
            minutes: 60
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.part.minutes }}
    # scripts/services.sh installs the servers from Debian's packages, which requires root.
    container:
      image: golang:${{ matrix.go }}-bookworm
      options: --init --shm-size=1g
    env:
      GOFLAGS: -buildvcs=false # the checkout belongs to another user
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - uses: actions/setup-node@a0853c24544627f65ddf259abe73b1d18a591444 # v5.0.0
        with:
          node-version: 22
      - uses: actions/cache@0057852bfaa89a56745cba8c7296529d2fc39830 # v4.3.0
        with:
          path: |
            /go/pkg/mod
            ~/.cache
          # A key cannot contain the commas of matrix.part.groups.
          key: groups-${{ strategy.job-index }}-${{ hashFiles('**/go.sum', 'scripts/tool.sh') }}
          restore-keys: groups-${{ strategy.job-index }}-
      - run: apt-get update && apt-get install -y --no-install-recommends python3-pip python3-venv
      - name: Install micromamba, for MySQL 8.4, the newest PostgreSQL and Temporal
        uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-version: 2.3.2-0
          init-shell: none
      - run: scripts/test.sh --only ${{ matrix.part.groups }}

  weekly:
    name: Weekly (${{ matrix.group }})
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        group: [seeds, faults, setups, vitess, regions]
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ (matrix.group == 'faults' || matrix.group == 'setups') && 320 || 100 }}
    container:
      image: golang:1.26-bookworm
      # The setup small-disk mounts a file system.
      options: --init --shm-size=1g ${{ matrix.group == 'setups' && '--cap-add=SYS_ADMIN --security-opt=apparmor=unconfined' || '' }}
    env:
      GOFLAGS: -buildvcs=false # the checkout belongs to another user
    defaults:
      run:
        shell: bash # sets pipefail, so that tee cannot hide a failure
    steps:
      - uses: actions/checkout@fbc6f3992d24b796d5a048ff273f7fcc4a7b6c09 # v5.1.0
        with:
          persist-credentials: false
      - name: Install micromamba, for MySQL 8.4 and the newest PostgreSQL
        if: matrix.group == 'vitess' || matrix.group == 'regions'
        uses: mamba-org/setup-micromamba@d7c9bd84e824b79d2af72a2d4196c7f4300d3476 # v3.0.0
        with:
          micromamba-version: 2.3.2-0
          init-shell: none
      - name: Install pip, for the DynamoDB emulator
        if: matrix.group == 'setups'
        run: apt-get update && apt-get install -y --no-install-recommends python3-pip python3-venv
      - name: Test with fresh seeds
        timeout-minutes: ${{ (matrix.group == 'faults' || matrix.group == 'setups') && 310 || 90 }} # ends before the job does, so that the output is still uploaded
        run: |
          mkdir -p /tmp/retryproof-random
          scripts/test.sh --only ${{ matrix.group }} 2>&1 | tee /tmp/retryproof-random/output.txt
      - name: Keep the output and the histories of failed seeds
        if: failure()
        uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        with:
          name: weekly-${{ matrix.group }}-${{ github.run_attempt }}
          path: /tmp/retryproof-random
