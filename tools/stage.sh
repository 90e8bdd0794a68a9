#!/usr/bin/env bash
# Runs one stage of the build: prints the command, its result and its duration.
#
#     stage.sh [--last] NAME COMMAND [ARG...]
#
# --last omits the success line, so that the output ends with the command's output (for example, the results of
# `go test` in the last stage of `make test`).
set -euo pipefail

last=no
if [ "$1" = --last ]; then
    last=yes
    shift
fi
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
if [ "$status" -ne 0 ]; then
    printf '=== %s: FAILED after %d s (exit status %d)\n' "$name" "$elapsed" "$status"
    exit "$status"
fi
if [ "$last" = no ]; then
    printf '=== %s: ok, %d s\n' "$name" "$elapsed"
fi
