# For each change: runs .ci/run, builds with the oldest Rust, and checks advisories. The scripts decide what is tested.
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
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # Debian 12 has the Redis that the tests compare with. Docker's defaults forbid io_uring, mounts and namespaces.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns host --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # The tests that run depend on what has changed.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: .ci/run
        env:
          TEST_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: test-logs
          path: target/test-logs

  check:
    name: ${{ matrix.step }}
    strategy:
      fail-fast: false
      matrix:
        step: [oldest-rust, advisories]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: scripts/test-long "$STEP"
        env:
          STEP: ${{ matrix.step }}
      # This machine can fetch all that the step needs, so a skipped step has checked too little.
      - run: "! grep '^skipped: ' \"target/test-logs/$STEP.log\""
        env:
          STEP: ${{ matrix.step }}
