name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  suite:
    name: ${{ matrix.suite }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    strategy:
      fail-fast: false
      matrix:
        # .ci/nightly describes them.
        suite:
          - check
          - slow
          - crash
          - sim
          - torture
          - fuzz
          - gateways
          - mount
          - console
          - python
          - servers
          - upgrade
          - ops
          - kubernetes
          - planted
          - planted-sim
          - advisories
          - workflows
          - benchmarks
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds an old commit, and a mount test clones the history.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/as-root .ci/nightly ${{ matrix.suite }}
      - if: failure() && matrix.suite == 'fuzz'
        uses: actions/upload-artifact@v5
        with:
          name: failing-inputs
          path: fuzz/artifacts
