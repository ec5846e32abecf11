# A pull request passes the gate, and main passes all checks. A version tag also gets a draft release with its files.
name: CI

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # The script linter reads the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile default
      - if: github.event_name == 'pull_request'
        run: .ci/run gate
      # The suites create namespaces and containers.
      - if: github.event_name != 'pull_request'
        run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run

  release:
    if: github.ref_type == 'tag'
    needs: checks
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check the tag
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: azure/setup-helm@v4
      - name: Install the tools
        run: |
          sudo apt-get update
          sudo apt-get install --yes buildah gcc-aarch64-linux-gnu libc6-dev-arm64-cross qemu-user
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target aarch64-unknown-linux-gnu
      - run: deploy/release --strict --output target/release-files
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See docs/operating/upgrade.md.' target/release-files/*
        env:
          GH_TOKEN: ${{ github.token }}
