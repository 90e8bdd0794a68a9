#!/bin/sh
# A caching initdb for tests: a second run with the same arguments copies the result of the first.
set -eu
here=$(dirname "$0")

data='' arguments="${LC_ALL:-} ${LANG:-}" next=''
for argument in "$@"; do
    if [ "$next" ]; then
        data=$argument next=''
        continue
    fi
    case $argument in
        -D | --pgdata) next=data ;;
        --pgdata=*) data=${argument#*=} ;;
        --pwfile=*) arguments="$arguments password:$(cat "${argument#*=}")" ;;
        *) arguments="$arguments $argument" ;;
    esac
done

made=$here/made/$(printf '%s' "$arguments" | sha256sum | cut -c1-16)
if [ -d "$made" ] && [ "$data" ] && [ ! "$(ls -A "$data" 2>/dev/null)" ]; then
    mkdir -p "$data"
    exec cp -a "$made/." "$data/"
fi
"$here/initdb.real" "$@"
[ -f "$data/PG_VERSION" ] || exit 0 # no cluster was requested, for example with --version
copy=$(mktemp -d "$here/made/copy.XXXXXX")
cp -a "$data/." "$copy/"
mv -T "$copy" "$made" 2>/dev/null || rm -rf "$copy" # a parallel run has filled the cache
