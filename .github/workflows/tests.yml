# Runs `full` on a push, or one part of `long` for nightly.yml.
name: tests
on:
  push:
    branches: ["**"]
  pull_request:
  workflow_call:
    inputs:
      part: {type: string, required: true}
permissions:
  contents: read
jobs:
  run:
    name: ${{ inputs.part || 'full' }}
    runs-on: ubuntu-latest
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
      # Tests wait for killed agents to be reaped, and Docker's overlay driver does not work on the container's own overlay.
      options: --privileged --init --volume /tmp --volume /var/tmp --shm-size 1g
    env:
      PART: ${{ inputs.part || 'full' }}
      CARGO_INCREMENTAL: "0"
      XDG_CACHE_HOME: /var/cache
      CACHED: |
        /usr/local/cargo/registry
        /var/cache/skein/build/cargo
        /var/cache/skein/released/*/agent
    steps:
      - uses: actions/checkout@v4
        # The upgrade tests build earlier releases from the history.
        with: {fetch-depth: 0, persist-credentials: false}
      - run: tests/ci/prepare
      - id: cache
        uses: actions/cache/restore@v4
        with:
          path: ${{ env.CACHED }}
          key: rust-1.95/${{ inputs.part || 'full' }}/${{ hashFiles('Cargo.lock', 'Cargo.toml', 'testnet/released') }}
          restore-keys: |
            rust-1.95/${{ inputs.part || 'full' }}/
            rust-1.95/full/
      - run: ./tests/run "$PART"
      - run: tests/ci/trim-cache
      - if: steps.cache.outputs.cache-hit != 'true'
        uses: actions/cache/save@v4
        with:
          path: ${{ env.CACHED }}
          key: ${{ steps.cache.outputs.cache-primary-key }}
