#!/usr/bin/env bash
# Makes the files of this folder with the programs of commit 80da000: ./make.sh PROGRAMS OUTPUT
# It needs libfaketime. The server runs in June 2020, and its buckets gain their first token after 100 years.
set -euo pipefail
PATH="$(realpath "$1"):$PATH"
export DKC_ENDPOINTS=127.43.6.11:26100 DKC_TIMEOUT=120
output=$(realpath "$2")
work=$(mktemp -d)
cd "$work"
pid=
stop() {
    [[ -n $pid ]] || return 0
    kill -9 "$pid"
    wait "$pid" || rm -f "/dev/shm/faketime_shm_$pid" "/dev/shm/sem.faketime_sem_$pid"
    pid=
}
trap 'stop; rm -rf "$work"' EXIT

shift_seconds=$(($(date -u -d 2020-06-15T12:00:00 +%s) - $(date +%s)))
library=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)
in_2020=(env "LD_PRELOAD=$library" "FAKETIME=$shift_seconds" FAKETIME_DONT_FAKE_MONOTONIC=1)
dkc() { "${in_2020[@]}" dkc "$@"; }

"${in_2020[@]}" dkc-server --data-dir data --listen $DKC_ENDPOINTS --admin-listen 127.0.0.1:0 \
    --stores 1 --shards 1 --wal-segment 16MiB >server.log 2>&1 &
pid=$!
until dkc status >/dev/null; do sleep 1; done
"${in_2020[@]}" dkc-server credentials --data-dir data >admin.pem
export DKC_CREDENTIALS=admin.pem

# It runs before and after the split, so that both checkpoints and the log have each kind of change.
change() {
    dkc count --session "$1" lines.txt
    # A cost, a debt and a refund leave 2 of 5 tokens.
    bucket=(-n buckets throttle "$1" --rate 1/36500d --burst 5)
    dkc "${bucket[@]}" --cost 2
    dkc "${bucket[@]}" --cost 4 --force
    dkc "${bucket[@]}" --cost -3
}
printf 'line\nline\n' >lines.txt
dkc namespace create buckets
change early
dkc cluster set --min-shards 2
# The meta shard counts, too.
until dkc node list | grep "^3 shards, each"; do sleep 1; done
change late
dkc -n buckets -o json export --sorted >buckets.json
dkc backup backup.dkc
stop

install -m 644 backup.dkc buckets.json lines.txt "$output"
tar --owner=0 --group=0 -czf "$output/one.tar.gz" -C data .
