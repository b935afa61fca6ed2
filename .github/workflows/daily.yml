# Runs the first tier, and every release check, which includes all slices of the third tier.
name: Daily

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v6
        with:
          # The upgrade tests build the earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup default 1.100.1 && rustup component add rustfmt clippy
      - run: cargo xtask test
      - name: Install the tools that need root
        run: |
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          sudo apt-get update
          sudo apt-get install -y valgrind
          sudo --preserve-env env "PATH=$PATH" target/debug/xtask peers --kubernetes
          sudo chown -R "$USER" .
      - run: cargo xtask release-check
