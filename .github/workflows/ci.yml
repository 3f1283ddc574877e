name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: Go only
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    env:
      CGO_ENABLED: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache-dependency-path: "**/go.sum"
      - run: scripts/test.sh

  test-all:
    name: Real servers, browser, Flink and lint
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # scripts/services.sh installs the servers from Debian's packages, which requires root.
    container:
      image: golang:1.26-bookworm
      options: --init --shm-size=1g
    env:
      GOFLAGS: -buildvcs=false # the checkout belongs to another user
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 22
      - uses: actions/cache@v4
        with:
          path: |
            /go/pkg/mod
            ~/.cache
          key: all-${{ hashFiles('**/go.sum', 'scripts/tool.sh') }}
          restore-keys: all-
      - run: apt-get update && apt-get install -y --no-install-recommends python3-pip python3-venv
      - run: scripts/test.sh --all
