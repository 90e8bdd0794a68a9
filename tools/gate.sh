#!/usr/bin/env bash
# Runs the stages in test/stages.txt, one at a time. `make release-check` and `make nightly` call this script.
#
#     tools/gate.sh release              runs each stage that has not passed with its current inputs
#     tools/gate.sh nightly              runs each stage once, the one with the oldest result first
#     tools/gate.sh GATE PATTERN...      runs the stages that match a shell pattern, even if they have passed
#     tools/gate.sh GATE table           only prints the results
#     tools/gate.sh dismiss RUN REASON   records why a failed run no longer blocks a release
#
# A failed stage does not stop the others, but both gates fail until that run is dismissed. A later pass is not enough:
# it had other random faults or other timing, and the failure may have been lost data or two writers.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."

readonly STAGES_FILE=test/stages.txt
readonly RESULTS=${PGHA_RESULTS:-${XDG_STATE_HOME:-$HOME/.local/state}/pgha-gates}
# Both files are only appended to. Their fields are separated by tabs:
readonly HISTORY=$RESULTS/history     # run, stage, hash of the inputs, result, commit, date, seconds
readonly DISMISSED=$RESULTS/dismissed # run, date, reason
# These are inputs only of the targets that have a "reads" line for them.
readonly DOCUMENTS=('*.md' docs mkdocs.yml .github "$STAGES_FILE")

fail() { echo "$*" >&2 && exit 2; }

list_files() { git ls-files -z --cached --others --exclude-standard -- "$@"; }

# Prints the files that a stage depends on, whether or not they are committed.
input_files() { # STAGE
    local word file
    {
        list_files . "${DOCUMENTS[@]/#/:!}"
        for word in ${arguments[$1]}; do
            [ -z "${reads[$word]:-}" ] || list_files ${reads[$word]}
        done
    } | LC_ALL=C sort -zu | while IFS= read -rd '' file; do
        [ ! -f "$file" ] || printf './%s\0' "$file"
    done
}

input_hash() { # STAGE
    {
        echo "${arguments[$1]}"
        go env GOVERSION GOARCH
        input_files "$1" | xargs -0 sh -ec 'sha256sum "$@"; find "$@" -perm -u+x' sh
    } | sha256sum | cut -c1-16
}

last_run() { # STAGE [HASH]
    awk -F '\t' -v stage="$1" -v hash="${2:-}" '
        $2 == stage && (hash == "" || $3 == hash "") { last = $0 }
        END { print last }' "$HISTORY"
}

# Sets result, commit, day and seconds. A pass with other inputs than the current ones is "outdated".
load() { # STAGE
    local hash line
    hash=$(input_hash "$1")
    line=$(last_run "$1" "$hash")
    [ -n "$line" ] || line=$(last_run "$1" | sed 's/\tpassed\t/\toutdated\t/')
    IFS=$'\t' read -r _ _ _ result commit day seconds <<<"$line"
}

open_failures() {
    awk -F '\t' 'FILENAME == ARGV[1] { dismissed[$1]; next } $4 == "FAILED" && !($1 in dismissed) { print $1 }' \
        "$DISMISSED" "$HISTORY"
}

# The caller's variables must not change what a stage tests.
stage_make() (
    unset MAKEFLAGS MAKELEVEL FEATURES JOBS SLOW PGHA_BIN PGHA_TEST_STORE
    unset PGHA_PG_BIN PGHA_STACK PGHA_SWITCHOVERS PGHA_SIM_REWRITE PGHA_MODEL_UPDATE
    unset $(sed -n '/^PATRONI_REPO /d; /^WAL_G /d; s/^\([A-Z_]*\) ?=.*/\1/p' Makefile)
    exec make "$@" </dev/null {lock}>&-
)

# Appends the current run to the history. It uses the variables of run.
record() {
    printf '%s\t%s\t%s\t%s\t%s\t%s\t%s\n' \
        "$(basename "$log" .log)" "$stage" "$hash" "$result" "$commit" "$(date +%F)" "$seconds" >>"$HISTORY"
}

# An interrupted stage has no result, unless one of its tests has already failed.
interrupted() {
    if grep -qsE '^ *(--- |verdict +)FAIL' "${log:-}"; then
        result=FAILED seconds=$((SECONDS - started)) record
    fi
    exit 130
}

run() { # STAGE
    local stage=$1 hash commit log result=passed
    flock --nonblock "$lock" || { echo 'waiting for a stage of another run' && flock "$lock"; }
    hash=$(input_hash "$1")
    commit=$(git describe --always --abbrev=8 --dirty=+ --exclude='*')
    log=$(mktemp "$RESULTS/logs/$1-$(date +%Y%m%d-%H%M)-XXX.log")
    chmod 644 "$log"
    printf '%s  %-26s ' "$(date +%T)" "$1"
    echo "make ${arguments[$1]}" >"$log"
    local started=$SECONDS
    stage_make ${arguments[$1]} >>"$log" 2>&1 || result=FAILED
    local seconds=$((SECONDS - started))
    # If a file was edited meanwhile, the result is valid for neither version.
    [ "$hash" = "$(input_hash "$1")" ] || hash=changed
    record
    flock --unlock "$lock"
    echo "$result after $seconds s"
    [ "$result" = passed ] || tail -n 20 "$log" | sed 's/^/    /'
}

# Prints the results, and sets pending to the number of stages that have not passed with their current inputs.
table() {
    local row='%-26s  %-8s  %-10s  %-10s  %7s\n' stage total=0
    pending=0
    printf "\n$row" Stage Result Commit Date Seconds
    for stage in "${stages[@]}"; do
        load "$stage"
        printf "$row" "$stage" "${result:-not run}" "${commit:--}" "${day:--}" "${seconds:--}"
        total=$((total + ${seconds:-0}))
        [ "$result" = passed ] || pending=$((pending + 1))
    done
    printf '\nTotal: %d minutes. The logs are in %s.\n' $(((total + 59) / 60)) "$RESULTS/logs"
}

# Prints the stages to run, in their order.
select_stages() { # PATTERN...
    local stage pattern
    if [ $# -gt 0 ]; then
        for pattern; do
            for stage in "${stages[@]}"; do
                [[ $stage != $pattern ]] || echo "$stage"
            done | grep . || fail "no $gate stage matches \"$pattern\": the stages are in $STAGES_FILE"
        done
    elif [ "$gate" = nightly ]; then
        for stage in "${stages[@]}"; do
            awk -F '\t' -v stage="$stage" '$2 == stage { line = NR } END { print line + 0, stage }' "$HISTORY"
        done | sort -sn | cut -d ' ' -f 2
    else
        for stage in "${stages[@]}"; do
            load "$stage"
            [ "$result" = passed ] || echo "$stage"
        done
    fi
}

dismiss() { # RUN REASON...
    local reason="${*:2}"
    [[ $reason == *[![:space:]]* ]] || fail 'a reason is required: tools/gate.sh dismiss RUN REASON'
    open_failures | grep -xF -- "$1" >/dev/null || fail "could not dismiss \"$1\": no such run blocks a release"
    printf '%s\t%s\t%s\n' "$1" "$(date +%F)" "${reason//[$'\t\n']/ }" >>"$DISMISSED"
}

gate=${1:-}
[[ $gate =~ ^(release|nightly|dismiss)$ ]] || fail "usage: $0 release|nightly [table|PATTERN...] | dismiss RUN REASON"
shift
mkdir -p "$RESULTS/logs"
touch "$HISTORY" "$DISMISSED"
if [ "$gate" = dismiss ]; then
    dismiss "$@"
    exit
fi

set -f
stages=()
declare -A arguments reads
while read -r kind name rest; do
    case $kind in
        reads) reads[$name]+=" $rest" ;;
        "$gate") stages+=("$name") && arguments[$name]=$rest ;;
    esac
done <"$STAGES_FILE"

selected=
[ "$*" = table ] || selected=$(select_stages "$@")
if [[ $selected == *acceptance* && ! -d ${PATRONI_REPO:-}/features ]]; then
    fail 'the acceptance tests need a clone of Patroni: add PATRONI_REPO=DIR'
fi
if [[ $selected == *wal-g* && ! -f ${WAL_G:-} ]]; then
    fail 'the stage kube-wal-g needs the PostgreSQL program of WAL-G: add WAL_G=FILE'
fi
exec {lock}>"$RESULTS/lock"
trap interrupted INT TERM HUP
for stage in $selected; do
    run "$stage"
done
table

failures=$(open_failures)
if [ -n "$failures" ]; then
    printf '\nThese failed runs block a release:\n'
    printf '    %s\n' $failures
    echo 'Find the cause in the log and fix it. Then run: tools/gate.sh dismiss RUN REASON'
    exit 1
fi
if [[ $gate == release && ${1:-table} == table && $pending -gt 0 ]]; then
    echo "Stages that have not passed with their current inputs: $pending"
    exit 1
fi
