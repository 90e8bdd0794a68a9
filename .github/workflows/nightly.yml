name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    name: make ${{ matrix.target }}
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        target:
          - integration-all
          - interop
          - backups
          - versions
          - upgrade-test
          - store-scenarios STORE=kubernetes
          - store-scenarios STORE=zookeeper
          - image-test
          - package-test
          - kube
          - sim SEEDS=20000 FIRST=
          - check-model
          - fuzz FUZZTIME=2m
          - chaos MINUTES=30 MODE=async
          - chaos MINUTES=30 MODE=sync
          - chaos MINUTES=30 MODE=quorum
          - chaos MODE=quorum STORE=kubernetes
          - chaos MODE=quorum STORE=zookeeper
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: .github/in-debian.sh make deps ${{ matrix.target }}
