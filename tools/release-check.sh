#!/usr/bin/env bash
# Runs the stages in test/stages.txt and prints a table of their results. `make release-check` calls this script.
#
#     tools/release-check.sh              runs each stage that has not yet passed with the current sources
#     tools/release-check.sh PATTERN...   runs the stages that match a shell pattern, even if they have passed
#     tools/release-check.sh table        only prints the table
#
# A failed stage does not stop the others. The results and logs are in dist/release-check, so an interrupted run resumes.
set -euo pipefail
cd "$(dirname "$0")/.."

readonly STAGES_FILE=${PGHA_STAGES_FILE:-test/stages.txt} RESULTS=${PGHA_RESULTS:-dist/release-check}

# Identifies the sources: the commit, and a checksum of any uncommitted changes.
sources() {
    local changes=
    if [ -n "$(git status --porcelain)" ]; then
        changes=+$({ git diff HEAD && git ls-files -oz --exclude-standard | xargs -0r cat; } | sha256sum | cut -c1-4)
    fi
    echo "$(git rev-parse --short=8 HEAD)$changes"
}

# Sets result, commit, day, seconds and programs.
load() { # STAGE
    result='not run' commit=- day=- seconds= programs=
    [ ! -e "$RESULTS/$1.result" ] || IFS=$'\t' read -r result commit day seconds programs <"$RESULTS/$1.result"
}

# The variables of the calling make must not reach a stage.
stage_make() { env -u MAKEFLAGS -u MAKELEVEL -u STACK -u PG -u STAGES make "$@" </dev/null; }

run() { # STAGE MAKE-ARGUMENT...
    local started=$SECONDS result=passed log=$RESULTS/$1.log stack=() argument programs=
    printf '%s  %-26s ' "$(date +%T)" "$1"
    rm -f "$RESULTS/$1.result"
    stage_make "${@:2}" >"$log" 2>&1 || result=FAILED
    local seconds=$((SECONDS - started))
    for argument in "${@:2}"; do
        case $argument in STACK=* | PG=*) stack+=("$argument") ;; esac
    done
    [ ${#stack[@]} -eq 0 ] || programs=$(stage_make programs "${stack[@]}" 2>>"$log" | tail -n 1) || true
    printf '%s\t%s\t%s\t%s\t%s\n' "$result" "$current" "$(date +%F)" "$seconds" "$programs" >"$RESULTS/$1.result"
    echo "$result after $seconds s"
    [ "$result" = passed ] || { tail -n 20 "$log" | sed 's/^/    /' && echo "    see $log"; }
}

table() {
    local row='| %-26s | %-14s | %-7s | %-13s | %-10s | %7s |\n' stage versions legend=
    printf "$row" Stage Versions Result Commit Date Minutes
    printf "$row" | tr ' ' -
    for stage in "${stages[@]}"; do
        load "$stage"
        versions=$(grep -oE '(STACK|PG)=[a-z0-9]+' <<<"${arguments[$stage]}" | sed 's/STACK=//; s/=/ /' | paste -sd ' ') || true
        printf "$row" "$stage" "${versions:--}" "$result" "$commit" "$day" "${seconds:+$(((seconds + 59) / 60))}"
        [ -z "$programs" ] || legend+="- $versions: $programs"$'\n'
    done
    printf '\n%s' "$legend" | sort -u
}

stages=()
declare -A arguments
while read -r stage rest; do
    stages+=("$stage")
    arguments[$stage]=$rest
done < <(grep -v '^#\|^$' "$STAGES_FILE")
if [ "${1:-}" = table ]; then
    table
    exit
fi

current=$(sources)
selected=()
for pattern; do
    count=${#selected[@]}
    for stage in "${stages[@]}"; do
        [[ $stage != $pattern ]] || selected+=("$stage")
    done
    if [ ${#selected[@]} -eq "$count" ]; then
        echo "no stage matches \"$pattern\": the stages are in $STAGES_FILE" >&2
        exit 2
    fi
done
if [ $# -eq 0 ]; then
    for stage in "${stages[@]}"; do
        load "$stage"
        [[ $stage == online-* || "$result $commit" == "passed $current" ]] || selected+=("$stage")
    done
fi

mkdir -p "$RESULTS"
failed=()
for stage in "${selected[@]}"; do
    read -ra words <<<"${arguments[$stage]}"
    run "$stage" "${words[@]}"
    load "$stage"
    [ "$result" = passed ] || failed+=("$stage")
done
echo
table
if [ ${#failed[@]} -gt 0 ]; then
    printf '\nFailed: %s\nThe logs are in %s. make release-check repeats only what has not passed.\n' "${failed[*]}" "$RESULTS" >&2
    exit 1
fi
