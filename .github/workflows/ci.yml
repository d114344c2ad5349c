name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        # The steps of .ci/run, split into parallel jobs.
        targets:
          - verify lint-large verify-api spec
          - test-plain test-race test-slow
          - test test-modules test-flood
    runs-on: ubuntu-latest
    timeout-minutes: 90 # leaves time for the Makefile's HANG_TIMEOUT, which prints the goroutines
    container:
      image: golang:1.27-bookworm
      # Tests mount file systems, orphan processes and store data in /dev/shm.
      options: --privileged --init --shm-size 4g
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.targets }}
      - run: .ci/run ${{ matrix.targets }}

  # This job uses the runner's own container engine, so it is never skipped.
  images:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
      - run: make test-images STRICT=1
