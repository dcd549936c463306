#!/usr/bin/env bash
# Makes the files of this folder with the programs of commit 2b067a5: ./make.sh PROGRAMS OUTPUT
# It needs libfaketime: the cluster runs in June 2020, so that the tests find its periods in any later year.
set -euo pipefail
# The addresses are stored in the data. Nothing else uses this loopback address.
host=127.43.6.7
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
settings=(--checkpoint-log 16MiB --admin-listen 127.0.0.1:0)
dkc() { "${in_2020[@]}" dkc "$@"; }
start() {
    "${in_2020[@]}" dkc-server "$@" >"server-${#pids[@]}.log" 2>&1 &
    pids+=($!)
}
await_checkpoints() { until [[ $(find "$1" -path '*checkpoint/*' -type f | wc -l) -ge 4 ]]; do sleep 1; done; }

# One node founds the cluster. The others join after the first counts, and receive them as checkpoints.
dkc-server new-cluster --nodes $host:26100 --peers $host:26101 --shards 3
dkc-server format --node 1 --data-dir node-1 --wal-segment 16MiB
start --data-dir node-1 "${settings[@]}"

{ seq -f 'line %.0f' 200; seq -f 'line %.0f' 50; } >lines.txt
printf '%s\n' 'restored,1000' 'a;=b,-7' '"two,cells",3' '\x3d1+1,4' '\xff\x00,5' >counts.csv
dkc namespace create plain
dkc namespace create stock --min 0 --max 100
dkc namespace create yearly --every 366d --keep 500 --max 2000
dkc namespace create hourly --every 1h --keep 2
dkc namespace create cleared
dkc namespace create dropped

# Every kind of log entry. It runs twice, so that both checkpoints and logs have each of them.
change() {
    seq -f "$1 %.0f" 60 >keys.txt
    dkc count keys.txt
    dkc delete "$1 7"
    dkc delete --prefix "$1 5"
    dkc set "$1 set" -12
    for name in plain yearly hourly cleared; do dkc -n $name count keys.txt; done
    dkc -n plain delete "$1 1"
    dkc -n yearly --at 2018-06-01 incr "$1 past" 18
    dkc -n yearly --at 2018-06-01 incr gone 1
    dkc -n yearly incr gone 1
    dkc -n yearly delete --all-periods gone
    dkc -n stock incr "$1 full" 500 --saturate
    dkc -n stock incr "$1 full" 1 && exit 1
    dkc -n stock incr "$1 above" 150 --max 200
    dkc namespace clear cleared
    dkc -n cleared incr "$1 after"
}
change early
dkc -n dropped incr key
dkc count --session nightly lines.txt
dkc -n yearly count --session nightly lines.txt
dkc import counts.csv
# Enough log for two checkpoints, so that its start is deleted. Long runs of zeros keep the archive small.
seq -f 'filler %01000.0f' 20 >filler.txt
for _ in $(seq 1900); do cat filler.txt; done | dkc count --session filler
dkc delete --prefix filler
await_checkpoints node-1
sleep 5

for node in 2 3; do
    port=$((26090 + 10 * node))
    dkc-server invite --data-dir node-1 >invitation-$node.toml
    start join invitation-$node.toml --at $host:$port --peers $host:$((port + 1)) --stores 1 --data-dir node-$node \
        -- --wal-segment 16MiB "${settings[@]}"
    until dkc node list -o csv | grep -q $port; do sleep 1; done
done
dkc-server operator-key --data-dir node-1 >operator.key
dkc cluster set --copies 3 --operator-key operator.key
until dkc node list | grep 'each with 3 replicas'; do sleep 1; done
sleep 10

change late
dkc namespace drop dropped
dkc -n yearly import counts.csv
dkc -n yearly --at 2019-06-01 import counts.csv
dkc node list
dkc export --all --sorted export
stop

rm -rf "$output/export"
cp -r export lines.txt counts.csv "$output"
tar --owner=0 --group=0 -czf "$output/three.tar.gz" node-1 node-2 node-3
