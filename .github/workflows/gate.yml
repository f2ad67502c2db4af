# Runs the gate, .ci/run, and the tests on macOS, Windows and arm64, on each push and pull request.
name: gate

on: [push, pull_request]

permissions:
  contents: read

concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          # The API check and the linter compare with earlier releases.
          fetch-depth: 0
      - uses: actions/setup-node@v7
        with: { node-version: 26 }
      - run: rustup toolchain install 1.100 --profile default && rustup default 1.100
      # As root, to install programs and to make network namespaces.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run

  # The README's tests and package, on the systems that the gate does not cover.
  systems:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, windows-2025, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with: { node-version: 26 }
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: cargo test --workspace --locked --no-fail-fast
      - run: npm --prefix bindings/node run build:debug
      - run: npm install --no-audit --no-fund
        working-directory: bindings/node/examples/colyseus
      - run: node cluster-tests/walkthroughs/game/smoke.mjs target/debug/quorate
      - run: node bindings/node/scripts/pack.mjs bindings/node/*.node
        shell: bash
