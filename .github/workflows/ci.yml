# This workflow has never run: see docs/develop/releasing.md.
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
    timeout-minutes: 120
    # The system tests need root, namespaces and loop devices. .ci/run installs Debian's packages: Ubuntu's chromium is
    # a snap. The Rust version is fixed, because each release adds lints.
    container:
      image: rust:1.100.1-bookworm
      # The volume lets tests mount overlay file systems, which the container's own does not support.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - name: Install what .ci/run expects
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          apt-get update
          apt-get install --yes --no-install-recommends python3-venv python3-pip default-jdk-headless jq sudo \
            apparmor passt
          rustup component add clippy rustfmt
      # This follows the installation of passt, which would otherwise load Debian's AppArmor profile into the host.
      - name: Give the tests AppArmor and user namespaces
        run: |
          mountpoint --quiet /sys/kernel/security || mount -t securityfs securityfs /sys/kernel/security
          # Ubuntu gives an ordinary user no capabilities in a user namespace, which containers without root need.
          echo 0 > /proc/sys/kernel/apparmor_restrict_unprivileged_userns
      # It keeps the compiled dependencies and cargo-deny. A checkout's new file times outdate our own crates anyway.
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
          cache-on-failure: true
      - run: command -v cargo-deny || cargo install --locked --debug cargo-deny
      - run: .ci/run
