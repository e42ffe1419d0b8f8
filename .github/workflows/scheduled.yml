name: scheduled

on:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: The seed of a run to replay

permissions:
  contents: read

jobs:
  run:
    name: ${{ matrix.job }}
    strategy:
      fail-fast: false
      matrix:
        job: [full, upgrade, mutations, properties, schedules, differential, miri]
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ matrix.job == 'full' && 360 || 120 }}
    steps:
      - uses: actions/checkout@v4
        with:
          # Some jobs build past releases.
          fetch-depth: 0
      - if: matrix.job != 'full'
        run: rustup toolchain install stable --profile minimal && rustup default stable
      - if: matrix.job == 'miri'
        run: rustup toolchain install nightly --profile minimal --component miri,rust-src
      - if: matrix.job == 'differential' || matrix.job == 'upgrade'
        run: sudo apt-get update && sudo apt-get install -y redis-server
      # With the compiler of ci.yml, which .ci/semver depends on.
      - if: matrix.job == 'full'
        run: |
          rustup toolchain install 1.95 --profile minimal --component rustfmt,clippy
          rustup default 1.95
          # In the clone, where the upload below finds the reports.
          mkdir target
          .ci/run full
      - if: matrix.job != 'full'
        run: .ci/scheduled ${{ matrix.job }}
        env:
          SEED: ${{ inputs.seed }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.job }}
          if-no-files-found: ignore
          path: |
            target/partition
            target/conformance/logs
            **/proptest-regressions
