# Runs the proof and the search each week. GitHub ends a job after six hours.
name: long

on:
  schedule:
    - cron: "41 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { part: proof, arguments: "--keep-going proof" }
          - { part: search, arguments: "search 300" }
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          # The upgrade suite builds earlier releases from their commits.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with: { node-version: 26 }
      - run: rustup toolchain install 1.100 --profile default && rustup default 1.100
      # The earlier results tell the search whose turn it is.
      - uses: actions/cache/restore@v6
        with:
          path: target/results
          key: results-${{ matrix.part }}-${{ github.run_id }}
          restore-keys: results-${{ matrix.part }}-
      # As root, to install programs and to make network namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/long ${{ matrix.arguments }}
      - name: Show the seeds to add to the proof
        if: failure()
        run: git diff cluster-tests/sim/failed.txt
      - uses: actions/cache/save@v6
        if: always()
        with:
          path: target/results
          key: results-${{ matrix.part }}-${{ github.run_id }}
