#!/usr/bin/env bash
# Runs go test. In a gate and in CI, a test that fails runs once more. The output shows both runs, and tools/gate.sh
# records the failure.
#
#     rerun.sh go test [ARG...]
#
# A safety check begins its message with "UNSAFE:". Its failure counts whatever the second run does.
set -euo pipefail

[ -n "${PGHA_GATE:-}${PGHA_RERUN:-}" ] || exec "$@"
format=standard-verbose
[ -n "${PGHA_GATE:-}" ] || format=standard-quiet
gotestsum=$(go -C "$(dirname "$0")/ci" tool -n gotestsum)
log=$(mktemp)
trap 'rm -f "$log"' EXIT
# The steps of a scenario share a cluster, so the whole test runs again.
"$gotestsum" --format $format --rerun-fails=1 --rerun-fails-max-failures=5 --rerun-fails-run-root-test \
    --raw-command -- "$@" -json 2>&1 | tee "$log"
if grep -aq 'UNSAFE:' "$log"; then
    echo 'a safety check has failed: search the log for UNSAFE' >&2
    exit 1
fi
