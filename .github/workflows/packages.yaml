# Builds the packages for each architecture, and keeps them as artifacts of the workflow run. It publishes no release.
name: packages
on:
  push:
    tags: ["v*"]
  workflow_dispatch:
permissions:
  contents: read
jobs:
  packages:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
      - run: sudo apt-get update && sudo apt-get install -y dpkg-dev libprotobuf-dev protobuf-compiler python3-venv rpm
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - run: |
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install cargo-zigbuild==0.24.1 ziglang==0.17.1
          echo "$RUNNER_TEMP/zig/bin" >>"$GITHUB_PATH"
      - run: assets/packaging/build
      - run: sudo apt-get install -y ./target/packages/pooldeck_*.deb && pooldeck --version
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ runner.arch }}
          path: target/packages
          if-no-files-found: error
