#!/usr/bin/env bash
# Runs the fuzz tests of the module sequentially, each for the given duration (default 30s).
set -euo pipefail

fuzztime=${1:-30s}
found=0 status=0
while read -r package; do
    while read -r fuzzer; do
        found=$((found + 1))
        printf -- '--- %s %s\n' "$package" "$fuzzer"
        # By default, minimizing one new input can take a minute, in which nothing else is tried.
        go test -run '^$' -fuzz "^${fuzzer}\$" -fuzztime "$fuzztime" -fuzzminimizetime 1s "$package" </dev/null || status=1
    done < <(go test -list '^Fuzz' "$package" </dev/null | grep '^Fuzz' || true)
done < <(grep -rlE '^func Fuzz[A-Z]' --include='*_test.go' . | xargs -r -n 1 dirname | sort -u)

if [ "$found" -eq 0 ]; then
    echo 'no fuzz tests found' >&2
    exit 1
fi
printf '%d fuzzers ran for %s each\n' "$found" "$fuzztime"
exit "$status"
