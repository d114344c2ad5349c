name: Set up
description: Install the prerequisites of .ci/install in a golang container, and restore the caches
inputs:
  cache:
    description: Name of the cache; empty disables caching
    default: ""
runs:
  using: composite
  steps:
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    - if: inputs.cache != ''
      uses: actions/cache@v4
      with:
        path: |
          /go/pkg/mod
          ~/.cache/go-build
          ~/.cache/staticcheck
        key: ${{ inputs.cache }}/${{ hashFiles('**/go.sum') }}
        restore-keys: ${{ inputs.cache }}/
