name: Long checks

on:
  schedule:
    - cron: 17 2 * * *
  workflow_dispatch:

permissions:
  contents: read

jobs:
  section:
    strategy:
      fail-fast: false
      matrix:
        # `.ci/run` fails if a section of a release, or a search, is missing here.
        section:
          - slow
          - ignored
          - programs
          - cluster_clients
          - packages
          - kubernetes
          - other_soaks
          - upgrades
          - floors
          - sweeps
          - optimized
          - mutants
          - slow_units
          - api
          - costs
          - lua
          - models
          - threads
          - licences
          - health
          - full_load
          - memory
          - growth
          - turn_time
          - seeds
          - long_soak
          - long_models
          - largest
          - all_mutants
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
      - run: .ci/run ${{ matrix.section }}
