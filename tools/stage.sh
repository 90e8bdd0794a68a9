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
# In a gate, the scenarios resume by test. They are the tests with a build tag. Unit tests are repeated, because some
# packages check for leaks after their last test.
if [[ -n ${PGHA_TESTS:-} && " $* " == ' go test'*' -tags '* ]]; then
    wrapper= command=()
    while [ $# -gt 0 ]; do
        case $1 in
            -exec) wrapper=$2 && shift ;;
            -tags) tags=${#command[@]} && command+=("$1") ;;
            *) command+=("$1") ;;
        esac
        shift
    done
    resume="'$(realpath "$(dirname "$0")")/resume.sh' $PGHA_TESTS $name $wrapper"
    set -- "${command[@]:0:tags}" -exec "$resume" "${command[@]:tags}"
fi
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
