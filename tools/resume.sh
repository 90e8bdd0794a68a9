#!/usr/bin/env bash
# Runs a test binary for `go test -exec`, without the tests that have passed in an earlier attempt of a gate's stage.
#
#     resume.sh FILE NAME [WRAPPER...] BINARY [FLAG...]
#
# FILE has one line for each finished test: PASS or FAIL, NAME with the package, and the test. RESET withdraws
# a package's passes. tools/gate.sh provides the file, and tools/stage.sh adds this script to go test.
set -euo pipefail

file=$1 key=$2/${PWD##*/}
shift 2

passed=$(awk -v key="$key" '$1 == "PASS" && $2 == key { print $3 }' "$file" | paste -sd '|')
if [ -n "$passed" ]; then
    echo "these tests have passed in an earlier attempt: ${passed//|/ }"
    skip="^($passed)\$"
    for argument; do
        [[ $argument != -test.skip=?* ]] || skip="${argument#*=}|$skip"
    done
    set -- "$@" "-test.skip=$skip" # the last one counts
fi

record() {
    local line
    while IFS= read -r line || [ -n "$line" ]; do
        [[ ! $line =~ ^---\ (PASS|FAIL):\ ([A-Za-z0-9_]+)\  ]] || echo "${BASH_REMATCH[1]} $key ${BASH_REMATCH[2]}" >>"$file"
        printf '%s\n' "$line"
    done
}

before=$(wc -l <"$file")
status=0
"$@" -test.v=true 2>&1 | record || status=$?
# A binary that fails although its tests passed, as after a data race, casts doubt on them. After a signal it does not.
if ((status > 0 && status < 128)) && ! tail -n "+$((before + 1))" "$file" | grep -F "FAIL $key " >/dev/null; then
    echo "RESET $key" >>"$file"
fi
exit "$status"
