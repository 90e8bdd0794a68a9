#!/usr/bin/env bash
# Runs one stage of the build: prints the command, its result and its duration.
#
#     stage.sh NAME COMMAND [ARG...]
#
# It also records them for tools/summary.sh.
set -euo pipefail

name=$1
shift

printf '=== %s: %s\n' "$name" "$*"
# A postmaster that a test kills leaves a System V shared memory segment behind, and the kernel allows only 4096. Those of an
# IPC namespace disappear with it.
if unshare --ipc true 2>/dev/null; then
    set -- unshare --ipc "$@"
fi
started=$SECONDS
status=0
"$@" </dev/null || status=$?
elapsed=$((SECONDS - started))
result=passed
[ "$status" -eq 0 ] || result=FAILED
printf '=== %s: %s after %d s\n' "$name" "$result" "$elapsed"
echo "$name $result $elapsed" >>"${PGHA_SUMMARY:-/dev/null}"
exit "$status"
