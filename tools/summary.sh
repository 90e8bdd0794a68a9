#!/usr/bin/env bash
# Runs a command, and then prints the result and duration of each stage that it ran with tools/stage.sh.
#
#     summary.sh COMMAND [ARG...]
set -euo pipefail

[ -z "${PGHA_SUMMARY:-}" ] || exec "$@" # an outer call prints the summary
PGHA_SUMMARY=$(mktemp -p /tmp) # the roots of tools/stack.sh share /tmp
export PGHA_SUMMARY
trap 'rm -f "$PGHA_SUMMARY"' EXIT

status=0
"$@" || status=$?
result=passed
[ "$status" -eq 0 ] || result=FAILED
echo
printf '%-22s  %-6s  %7s\n' Stage Result Seconds $(cat "$PGHA_SUMMARY") total "$result" "$SECONDS"
exit "$status"
