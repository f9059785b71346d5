# The checks are defined in .ci/run. This workflow passes actionlint, but is unproven until a forge has run it.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 200
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The compatibility tests build earlier releases from the history.
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.27.x
          cache-dependency-path: "**/go.sum"
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - name: Short steps
        if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: bash .ci/run install format workflows vet imports cross staticcheck released nested system costs test
      - name: All steps
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: bash .ci/run
        env:
          KVTEST_SIZE: full
          CI_BUDGET: 10800

  elsewhere:
    strategy:
      fail-fast: false
      matrix:
        os: [macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: 1.27.x
      - run: go test -tags=system ./...
        shell: bash
