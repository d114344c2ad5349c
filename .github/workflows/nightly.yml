name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    strategy:
      fail-fast: false
      matrix:
        target: [test-full, nightly]
    runs-on: ubuntu-latest
    timeout-minutes: 350
    container:
      image: golang:1.27-bookworm
      # The Kubernetes test mounts overlays, whose files cannot be on the container's own overlay.
      options: --privileged --init --shm-size 4g --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: ${{ matrix.target }}
      # Each run simulates new seeds.
      - run: FIRST=$((GITHUB_RUN_NUMBER * 1000)) OUT=bin/failures .ci/run ${{ matrix.target }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: failures-${{ matrix.target }}
          path: |
            bin/failures
            **/testdata/fuzz
            **/testdata/rapid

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

  vulncheck:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-go@v5
        with:
          go-version: "1.27"
          check-latest: true
      - run: make vulncheck
