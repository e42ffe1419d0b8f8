name: ci

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  run:
    name: ${{ matrix.mode }}${{ endsWith(matrix.runner, '-arm') && ' on aarch64' || '' }}
    strategy:
      fail-fast: false
      matrix:
        # `artifacts` adds rustdoc and the benches.
        mode: [main, artifacts]
        # Its redis-server package is 7.0, and the image has conda for the newer peers.
        runner: [ubuntu-24.04]
        # These modes need no peers from conda-forge, and no instruction baseline.
        include:
          - { mode: fast, runner: ubuntu-24.04-arm }
          - { mode: slow, runner: ubuntu-24.04-arm }
          - { mode: faults, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 65
    steps:
      - uses: actions/checkout@v4
        with:
          # The API check builds the last release.
          fetch-depth: 0
      # Raise it together with the version of cargo-semver-checks in .ci/semver.
      - name: toolchain
        run: rustup toolchain install 1.95 --profile minimal --component rustfmt,clippy && rustup default 1.95
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/nuthatch
            ~/.cargo/registry
          key: ${{ runner.arch }}-${{ matrix.mode }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', '.ci/**', '.github/workflows/ci.yml') }}
          restore-keys: ${{ runner.arch }}-${{ matrix.mode }}-
      # The base of .ci/changed. The cache above is saved only when its key changes.
      - if: matrix.mode == 'main'
        uses: actions/cache@v4
        with:
          path: |
            ~/.cache/nuthatch/passed
            ~/.cache/nuthatch/deferred
          key: passed-${{ github.sha }}
          restore-keys: passed-
      - run: .ci/run ${{ matrix.mode }}

  npm:
    name: clients from npm
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - run: cargo build --workspace --locked --profile optimised --bin nuthatch --bin form-cluster
      - run: .ci/npm target/optimised/nuthatch
        env:
          NUTHATCH_FORM_CLUSTER: ${{ github.workspace }}/target/optimised/form-cluster

  book:
    name: manual
    # The image has conda, which installs mdBook.
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
      - run: .ci/manual.py
      - uses: actions/upload-artifact@v4
        with:
          name: nuthatch-manual
          path: target/book
          if-no-files-found: error

  msrv:
    name: oldest compiler
    runs-on: ubuntu-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
      # The version is rust-version in Cargo.toml.
      - run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          cargo "+$version" check --workspace --all-targets --locked --features nuthatch-client/_paused-clock,nuthatch-cluster/mutations
          cargo "+$version" check --workspace --test '*' --locked

  deny:
    name: licences and advisories
    runs-on: ubuntu-latest
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2

  fuzz:
    name: fuzz smoke
    runs-on: ubuntu-latest
    # A minute for each target, after building cargo-fuzz and a sanitized workspace without a cache.
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v4
      - run: |
          rustup toolchain install nightly --profile minimal
          cargo install --locked cargo-fuzz
          cd cluster-tests/fuzz
          for target in $(cargo fuzz list --fuzz-dir .); do
            mkdir -p "corpus/$target"
            cargo +nightly fuzz run --fuzz-dir . --features fuzzer "$target" "corpus/$target" "seeds/$target" -- \
              -max_total_time=60 -max_len=1024
          done
