name: release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    name: ${{ matrix.architecture }}
    strategy:
      fail-fast: false
      matrix:
        # Each on its own processor, because the profile-guided build runs the server.
        include:
          - { architecture: x86_64, runner: ubuntu-24.04 }
          - { architecture: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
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
      - name: images
        run: deploy/release --binary target/pgo/nuthatch image
      - name: the images serve redis-cli
        run: |
          for suffix in '' -dropin; do
            container=$(docker run --detach "nuthatch:$(.ci/version.py)$suffix")
            timeout 60 sh -c "until docker exec $container redis-cli -e save; do sleep 1; done"
            docker stop "$container"
            test "$(docker wait "$container")" = 0
          done
      - uses: actions/upload-artifact@v4
        with:
          name: nuthatch-${{ matrix.architecture }}
          path: target/dist
          if-no-files-found: error
