#!/usr/bin/env bash
# Makes the files of this folder with the programs of commit 5ab3e40: ./make.sh PROGRAMS OUTPUT
# It needs libfaketime and tzdata. The server runs in June 2020, and its months are kept for 250 years.
set -euo pipefail
PATH="$(realpath "$1"):$PATH"
export DKC_ENDPOINTS=127.43.6.9:26100 DKC_TIMEOUT=120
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

# It runs before and after the split, so that both checkpoints and the log have each kind of event.
deliver() {
    dkc incr "$1" 5 --id counted --id-ttl 35d
    dkc incr "$1" 9 --id refused --id-ttl 35d --max 10 || [[ $? == 4 ]]
    dkc -n usage --at 2020-02-15 incr "$1" 2 --id counted --id-ttl 35d
    dkc -n usage --at 2020-06-15 incr "$1" 6 --id counted --id-ttl 35d
}
dkc namespace create usage --every month --zone Europe/Berlin --keep 3000 --max 700
printf 'line\nline\n' >lines.txt
dkc count --session nightly lines.txt
deliver early
dkc cluster set --min-shards 2
# The meta shard counts, too.
until dkc node list | grep "^3 shards, each"; do sleep 1; done
deliver late
dkc backup backup.dkc
stop

install -m 644 backup.dkc lines.txt "$output"
tar --owner=0 --group=0 -czf "$output/one.tar.gz" -C data .
