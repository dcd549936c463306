#!/usr/bin/env bash
# Makes the files of this folder with the programs of commit bd21012: ./make.sh PROGRAMS OUTPUT
# It needs libfaketime. The server runs in June 2020, and its periods are kept for centuries.
set -euo pipefail
PATH="$(realpath "$1"):$PATH"
export DKC_ENDPOINTS=127.43.6.10:26100 DKC_TIMEOUT=120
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
    dkc incr "$1" 5 --id counted --id-ttl 35d
    dkc -n yearly --at 2019-06-01 incr "$1" 2
    echo "{\"key\": \"$1\", \"count\": 7, \"expires_at_millis\": 7258118400000}" >lasting.json
    dkc -n quotas import lasting.json
    # At format level 8, a drop also forgets the session names of its namespace.
    dkc namespace create dropped
    dkc -n dropped count --session "$1" lines.txt
    dkc namespace drop dropped
}
printf 'line\nline\n' >lines.txt
dkc namespace create yearly --every 366d --keep 500
dkc namespace create quotas --max 100
change early
dkc cluster set --min-shards 2
# The meta shard counts, too.
until dkc node list | grep "^3 shards, each"; do sleep 1; done
change late
dkc -o csv session list >sessions.csv
dkc backup backup.dkc
stop

install -m 644 backup.dkc lines.txt sessions.csv "$output"
tar --owner=0 --group=0 -czf "$output/one.tar.gz" -C data .
