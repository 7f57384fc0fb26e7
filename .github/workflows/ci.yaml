name: CI

on:
  pull_request:
  push:
    branches: [main]
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        targets: [check, test test-places PLACES=-short, unit simulate, e2e, e2e-package, race]
    uses: ./.github/workflows/suite.yaml
    with:
      targets: ${{ matrix.targets }}

  python:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: pip install './deploy/python[test]'
      - run: NO_SHARDWELL_SKIPS=1 make test-python

  package:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", check-latest: true}
      - run: sudo apt-get update -q && sudo apt-get install -q -y prometheus
      - run: go run golang.org/x/vuln/cmd/govulncheck@v1.9.0 ./...
      - run: make check-release release image
