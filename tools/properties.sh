#!/usr/bin/env bash
# Runs each test that calls rapid.Check with the given number of inputs and a random seed.
set -euo pipefail

mapfile -t files < <(grep -rlF 'rapid.Check(' --include='*_test.go' ./internal)
mapfile -t packages < <(dirname "${files[@]}" | sort -u)
tests=$(awk -F '[ (]' '/^func / { name = $2 } /rapid\.Check\(/ { print name }' "${files[@]}" | sort -u | paste -sd '|')
go test -vet=off -count=1 -timeout 2h -run "^($tests)\$" "${packages[@]}" -rapid.checks="$1" -rapid.seed=0 -rapid.nofailfile
