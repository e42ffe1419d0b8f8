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
        job: [upgrade, mutations, properties, miri]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade builds past releases.
          fetch-depth: 0
      - run: rustup toolchain install stable --profile minimal && rustup default stable
      - if: matrix.job == 'miri'
        run: rustup toolchain install nightly --profile minimal --component miri,rust-src
      - run: .ci/scheduled ${{ matrix.job }}
        env:
          SEED: ${{ inputs.seed }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.job }}
          if-no-files-found: ignore
          path: |
            target/partition
            **/proptest-regressions
