name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:
    inputs:
      sections:
        description: Sections of .ci/run
        default: release

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - run: rustup component add clippy rustfmt
      - run: cargo xtask check

  all:
    runs-on: ubuntu-latest
    container:
      image: rust:1.100-bookworm
      # Tests make network namespaces and loop devices.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup component add clippy rustfmt
      - run: xargs .ci/run <<<"$SECTIONS"
        shell: bash
        env:
          SECTIONS: ${{ inputs.sections }}
