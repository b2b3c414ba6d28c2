# Runs the README's test command. `.ci/run` also needs root on Debian, for the system tests and the lab.
name: test
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - run: sudo apt-get update && sudo apt-get install -y libprotobuf-dev protobuf-compiler shellcheck
      - run: rustup toolchain install 1.95 --profile minimal --component clippy,rustfmt && rustup default 1.95
      - run: cargo fmt --all --check
      - run: cargo clippy --locked --all-targets --all-features -- -D warnings
      - run: tests/scripts/real/check
      - run: cargo test --locked
        env: {POOLDECK_EXHAUSTIVE: 1}
