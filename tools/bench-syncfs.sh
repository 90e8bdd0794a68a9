#!/bin/bash
# Measures a crash restart of PostgreSQL with each recovery_init_sync_method, while another program has unwritten data
# on the same file system. It uses a file system of its own in a file under TMPDIR, and must run as root.
#
# Usage: tools/bench-syncfs.sh [RUNS [MIB...]]
set -euo pipefail

runs=${1:-3}
sizes=("${@:2}")
[ ${#sizes[@]} -gt 0 ] || sizes=(0 256 1024)
bin=$(printf '%s\n' ${PGHA_PG_BIN:-/usr/lib/postgresql/*/bin} | sort -V | tail -1)
dir=$(mktemp -d)
volume=$dir/volume
device=

pg() { (cd / && runuser -u postgres -- "$bin/$1" -D "$volume/data" "${@:2}" >/dev/null); }

clean_up() {
	pg pg_ctl stop -m immediate 2>/dev/null || true
	! mountpoint -q "$volume" || umount "$volume"
	[ -z "$device" ] || losetup -d "$device"
	rm -rf "$dir"
}
trap clean_up EXIT

# start polls more often than pg_ctl does.
start() {
	pg pg_ctl start -W -l "$volume/log" -o "-c listen_addresses= -k $volume -c recovery_init_sync_method=$1"
	local until=$((SECONDS + 60))
	until grep -qs '^ready' "$volume/data/postmaster.pid"; do
		if [ $SECONDS -ge $until ]; then
			echo "PostgreSQL did not start within a minute:" >&2
			tail "$volume/log" >&2
			exit 1
		fi
		sleep 0.01
	done
}

chmod 755 "$dir"
mkdir "$volume"
truncate -s 4G "$dir/image"
mkfs.ext4 -qF -E lazy_itable_init=0,lazy_journal_init=0 "$dir/image"
device=$(losetup --direct-io=on --find --show "$dir/image")
mount "$device" "$volume"
chown postgres "$volume"
pg initdb --no-sync --auth=peer
start syncfs

printf '%14s %7s %10s\n' 'unwritten MiB' method 'restart ms'
for size in "${sizes[@]}"; do
	for _ in $(seq "$runs"); do
		for method in syncfs fsync; do
			pg pg_ctl stop -m immediate
			rm -f "$volume/other"
			sync -f "$volume"
			dd if=/dev/zero of="$volume/other" bs=1M count="$size" status=none
			begin=$(date +%s%3N)
			start "$method"
			printf '%14d %7s %10d\n' "$size" "$method" $(($(date +%s%3N) - begin))
		done
	done
done
