#!/usr/bin/env bash
# Makes the files of this folder with the programs of commit b014d5c: ./make.sh PROGRAMS OUTPUT
# It needs libfaketime. The cluster runs in June 2020, and its deadlines are in that month or in 2200.
set -euo pipefail
# The addresses are stored in the data. Nothing else uses this loopback address.
host=127.43.6.8
PATH="$(realpath "$1"):$PATH"
export DKC_ENDPOINTS=$host:26100 DKC_TIMEOUT=120
output=$(realpath "$2")
work=$(mktemp -d)
cd "$work"
pids=()
stop() {
    for pid in "${pids[@]}"; do
        kill -9 "$pid"
        wait "$pid" || rm -f "/dev/shm/faketime_shm_$pid" "/dev/shm/sem.faketime_sem_$pid"
    done
    pids=()
}
trap 'stop; rm -rf "$work"' EXIT

shift_seconds=$(($(date -u -d 2020-06-15T12:00:00 +%s) - $(date +%s)))
library=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)
in_2020=(env "LD_PRELOAD=$library" "FAKETIME=$shift_seconds" FAKETIME_DONT_FAKE_MONOTONIC=1)
dkc() { "${in_2020[@]}" dkc "$@"; }

"${in_2020[@]}" dkc-server new-cluster --shards 2 \
    --nodes $host:26100,$host:26110,$host:26120 --peers $host:26101,$host:26111,$host:26121
for node in 1 2 3; do
    "${in_2020[@]}" dkc-server format --node $node --data-dir node-$node --wal-segment 16MiB
    "${in_2020[@]}" dkc-server --data-dir node-$node --admin-listen 127.0.0.1:0 >server-$node.log 2>&1 &
    pids+=($!)
done
until dkc status >/dev/null; do sleep 1; done
"${in_2020[@]}" dkc-server credentials --data-dir node-1 >admin.pem
export DKC_CREDENTIALS=admin.pem

# It runs before, between and after the splits, so that both checkpoints and logs have each kind of change.
change() {
    seq -f "$1 %.0f" 20 | dkc count
    dkc delete "$1 7"
    seq -f "{\"key\": \"$1 lasting %.0f\", \"count\": 7, \"expires_at_millis\": 7258118400000}" 5 >lasting.json
    dkc import lasting.json
    dkc -n quotas import lasting.json
    for number in 1 2 3 4 5; do dkc incr "$1 expired $number" --ttl 1d; done
    dkc incr "$1 persisted" --ttl 1d
    dkc expire "$1 persisted" never
}
split_into() {
    dkc cluster set --min-shards "$1"
    # The meta shard counts, too.
    until dkc node list | grep "^$(($1 + 1)) shards, each"; do sleep 1; done
}
dkc namespace create quotas --max 100
dkc -o csv user create web --may read >user.csv
{ seq -f 'line %.0f' 20; seq -f 'line %.0f' 5; } >lines.txt
dkc count --session nightly lines.txt
change early
split_into 4
change middle
split_into 8
change late
dkc -o json list --sorted >default.json
dkc -o json -n quotas list --sorted >quotas.json
stop

cp default.json quotas.json lines.txt user.csv "$output"
tar --owner=0 --group=0 -czf "$output/three.tar.gz" node-1 node-2 node-3
