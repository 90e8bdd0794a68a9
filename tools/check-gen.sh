#!/usr/bin/env bash
# Runs all generators and fails if any file changes.
# The regenerated files are kept, so that you can review and commit them.
set -euo pipefail

generators=$(grep -rlE '^//go:generate ' --include='*.go' . | sort)
if [ -z "$generators" ]; then
    echo 'no //go:generate directive found; expected at least the one for docs/reference/rules.md' >&2
    exit 1
fi

before=$(mktemp)
after=$(mktemp)
trap 'rm -f "$before" "$after"' EXIT

# Prints the checksum of every file outside .git and the build output.
sums() {
    find . \( -path ./.git -o -path ./bin -o -path ./dist \) -prune -o -type f -print0 |
        sort -z | xargs -0 sha256sum
}

sums >"$before"
go generate ./...
sums >"$after"

printf 'generators: %s\n' "$(tr '\n' ' ' <<<"$generators")"
if ! diff "$before" "$after" >/dev/null; then
    echo 'these generated files are out of date; run make gen and commit them:' >&2
    diff "$before" "$after" | awk '/^[<>]/ {print "  " $3}' | sort -u >&2
    exit 1
fi
