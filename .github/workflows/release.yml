name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - name: the tag names the version
        if: github.ref_type == 'tag'
        run: test "$GITHUB_REF_NAME" = "v$(.ci/version.py)"
      # On Debian 12, because a binary needs the glibc that it was built with, and the runner's is newer than the image's.
      - name: binary and package
        run: >-
          docker run --rm --user "$(id -u):$(id -g)" --volume "$PWD:/source" rust:1.95-bookworm
          sh -c 'rustup component add llvm-tools && /source/deploy/release archive package'
      - name: image
        run: deploy/release --binary target/pgo/nuthatch image
      - uses: actions/upload-artifact@v4
        with:
          name: nuthatch
          path: target/dist
          if-no-files-found: error
