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
  gate:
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
          cache: gate
      - run: .ci/run
