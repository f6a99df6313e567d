name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    strategy:
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    container:
      # The binary needs a glibc as new as its builder's.
      image: rust:1.100-bookworm
      # buildah mounts the image that it builds.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - name: The tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: apt-get update -q && apt-get install -q -y --no-install-recommends buildah
      - run: rustup component add llvm-tools
      - run: PATH=$(rustc --print target-libdir)/../bin:$PATH cargo xtask package
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.machine }}
          path: target/package/*
          if-no-files-found: error

  attach:
    needs: package
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true
      - run: sha256sum flotilla* >SHA256SUMS
      - run: gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --verify-tag --notes 'See CHANGELOG.md.'
      - run: gh release upload --clobber "$GITHUB_REF_NAME" flotilla* SHA256SUMS
