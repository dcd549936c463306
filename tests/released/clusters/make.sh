#!/usr/bin/env bash
# Makes the files of this folder: ./make.sh PROGRAMS_OF_0bcafbb PROGRAMS_OF_ec31171 PROGRAMS_OF_83dbbd4 OUTPUT
# Each archive has three killed nodes, whose counts are those of lines.txt, counted once under the session `nightly`.
set -euo pipefail
level_0=$(realpath "$1") level_10=$(realpath "$2") level_11=$(realpath "$3") output=$(realpath "$4")
export DKC_TIMEOUT=120
work=$(mktemp -d)
cd "$work"
pids=()
stop() {
    for pid in "${pids[@]}"; do kill -9 "$pid" && wait "$pid" || true; done
    pids=()
}
trap 'stop; rm -rf "$work"' EXIT
start() { # start PROGRAMS NODE
    "$1/dkc-server" --data-dir "node-$2" --admin-listen 127.0.0.1:0 >"server-$2.log" 2>&1 &
    pids+=($!)
}
# The addresses are stored in the data. Nothing else uses these loopback addresses.
create() { # create PROGRAMS HOST
    rm -rf node-? cluster.toml
    export DKC_ENDPOINTS=$2:26100
    "$1/dkc-server" new-cluster --shards 2 --stores 1 --nodes "$2:26100,$2:26110,$2:26120" --peers "$2:26101,$2:26111,$2:26121"
    for node in 1 2 3; do
        "$1/dkc-server" format --node $node --data-dir node-$node --wal-segment 16MiB
        start "$1" $node
    done
    until "$1/dkc" status >/dev/null; do sleep 1; done
    "$1/dkc" count --session nightly lines.txt
    stop
}
pack() { tar --owner=0 --group=0 -czf "$output/$1.tar.gz" node-1 node-2 node-3; }

{ seq -f 'line %.0f' 20; seq -f 'line %.0f' 5; } >lines.txt
cp lines.txt "$output"
create "$level_0" 127.43.6.20
pack level-0
create "$level_10" 127.43.6.21
pack level-10

# Node 1 runs alone, so it saves level 11, but the cluster has no majority to raise its level.
create "$level_0" 127.43.6.22
start "$level_11" 1
until grep -q '^ready' server-1.log; do sleep 1; done
if "$level_11/dkc" --timeout 15 cluster finalize --without 2,3; then exit 1; fi
stop
grep -q '^format = 15$' node-1/node.toml
pack half-finalized
