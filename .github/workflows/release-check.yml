# Runs each stage of test/stages.txt on a runner of its own, except those that start Kubernetes nodes: these runners have
# cgroup v2, on which tools/kube.sh has not been run. See docs/development/releasing.md.
# A scheduled run has the nightly stages, and any other run those of the release check.
name: Release check

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

env:
  GATE: ${{ github.event_name == 'schedule' && 'nightly' || 'release-check' }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      stages: ${{ steps.list.outputs.stages }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: list
        run: |
          stages=$(awk -v gate="${GATE%-check}" '$1 == gate && $2 !~ /^kube($|-)/ { print $2 }' test/stages.txt)
          echo "stages=$(jq -cnR '[inputs]' <<<"$stages")" >>"$GITHUB_OUTPUT"

  stage:
    name: ${{ matrix.stage }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        stage: ${{ fromJSON(needs.list.outputs.stages) }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/checkout@v5
        if: startsWith(matrix.stage, 'acceptance')
        with:
          repository: patroni/patroni
          ref: de6b22c800a4e5edb351482f0bf64415271003f6
          path: dist/patroni
          persist-credentials: false
      - uses: ./.github/setup
      - run: >-
          sudo env "PATH=$PATH" "PGHA_RESULTS=$PWD/dist/results"
          make "$GATE" STAGES=${{ matrix.stage }} "PATRONI_REPO=$PWD/dist/patroni"
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: ${{ matrix.stage }}
          path: dist/results
