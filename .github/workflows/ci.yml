name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The system tests need root, namespaces and loop devices. .ci/run installs Debian's packages: Ubuntu's chromium is
    # a snap. The Rust version is fixed, because each release adds lints.
    container:
      image: rust:1.95-bookworm
      # The volume lets tests mount overlay file systems, which the container's own does not support.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 20
      - name: Install what .ci/run expects
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv python3-pip default-jdk-headless jq sudo
          rustup component add clippy rustfmt
      - run: .ci/run
