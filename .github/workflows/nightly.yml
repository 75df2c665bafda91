name: Nightly

on:
  schedule:
    - cron: "41 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - id: list
        run: echo "jobs=$(.ci/full --list | cut -d ' ' -f 1 | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  full:
    needs: list
    name: ${{ matrix.job }}
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    runs-on: ubuntu-24.04
    # The jobs install Debian's packages, and create namespaces, cgroups and virtual machines.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init --cgroupns=host
      # Containers' overlays cannot be on another overlay.
      volumes: [/tmp, /var/tmp, /var/lib/rswarm-lab]
    timeout-minutes: 240
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v6
        with:
          # The job `upgrade` builds earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - name: Check out the third-party files
        if: matrix.job == 'third-party-files' && vars.TEST_INPUT_REPOSITORY != ''
        uses: actions/checkout@v6
        with:
          repository: ${{ vars.TEST_INPUT_REPOSITORY }}
          path: test-input
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/rust
      - uses: ./.github/actions/cache
        with:
          name: nightly-${{ matrix.job }}
      - name: Cache the builds of earlier releases
        if: matrix.job == 'upgrade'
        uses: actions/cache@v4
        with:
          path: target/tools/rswarm-*
          key: releases-${{ hashFiles('.ci/jobs/upgrade') }}
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/full "$JOB"
        env:
          JOB: ${{ matrix.job }}
          RSWARM_TEST_INPUT: test-input
      - uses: actions/upload-artifact@v6
        if: failure()
        with:
          name: ${{ matrix.job }}
          path: target/full
