# Checks the dependencies each day, because an advisory can appear while the code stays the same.
name: advisories

on:
  schedule:
    - cron: "23 5 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  crates:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install 1.100 --profile minimal && rustup default 1.100
      - run: cargo install cargo-deny --version '^0.19' --locked
      - run: cargo deny --locked check

  npm:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-node@v7
        with: { node-version: 26 }
      # The package has no lock file, so this checks the versions that a user gets today.
      - run: npm install --package-lock --package-lock-only --ignore-scripts && npm audit --package-lock --omit dev
        working-directory: bindings/node
