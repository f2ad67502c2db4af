# Runs .ci/long each week. GitHub ends a job after six hours, so the steps are divided among several jobs.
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
        part: [0, 1, 2, 3, 4, 5, 6, 7]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade suite builds earlier releases from their commits.
          fetch-depth: 0
      - run: rustup toolchain install 1.95 --profile default && rustup default 1.95
      - run: sudo apt-get update && sudo apt-get install --yes dnsmasq-base
      # As root, to install programs and to make network namespaces.
      # `advisories` covers the step `deny`, and `gate` tests on real Windows and macOS.
      - name: Run this job's share of the steps
        env: { PART: "${{ matrix.part }}", PARTS: "${{ strategy.job-total }}" }
        run: |
          mapfile -t names < <(awk -v part="$PART" -v parts="$PARTS" \
            '/^(step|begin) / && $2 !~ /^(tools|release|deny|windows|wine|macos)$/ && n++ % parts == part { print $2 }' .ci/long)
          sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/long "${names[@]}"
