name: Test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: test-${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  gate:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: Ubuntu, command: make test}
          - {name: Debian 13, command: make test STACK=trixie}
          # These runners have cgroup v2, on which tools/kube.sh has not been run.
          - {name: All checks except Kubernetes, command: STACK=bookworm WITHOUT_KUBE=1 .ci/run}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/setup
      - run: sudo env "PATH=$PATH" ${{ matrix.command }}
