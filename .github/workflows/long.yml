# Runs each step of scripts/test-long on a machine of its own: every week, and by hand.
name: Long tests

on:
  schedule:
    - cron: "23 2 * * 6"
  workflow_dispatch:
    inputs:
      steps:
        description: Steps of scripts/test-long, separated by spaces. Leave it empty for all steps.
        type: string

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      steps: ${{ steps.list.outputs.steps }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        env:
          CHOSEN: ${{ inputs.steps }}
        run: |
          names=${CHOSEN:-$(scripts/test-long --list)}
          jq -nr --arg names "$names" '"steps=\([$names | scan("\\S+")] | unique)"' >>"$GITHUB_OUTPUT"

  step:
    name: ${{ matrix.step }}
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    # ci.yml explains the container.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns host --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
          # These steps build earlier releases, so they need the whole history.
          fetch-depth: ${{ contains(fromJSON('["upgrade", "lockstep-releases", "image", "kubernetes"]'), matrix.step) && '0' || '1' }}
      - uses: ./.github/actions/prepare
      - run: scripts/test-long "$STEP"
        env:
          STEP: ${{ matrix.step }}
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: test-logs-${{ matrix.step }}
          path: target/test-logs
