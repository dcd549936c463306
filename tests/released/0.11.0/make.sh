#!/usr/bin/env bash
# Makes the files of this directory with the binaries of 0.11.0: ./make.sh PROGRAMS OUTPUT
# It needs libfaketime. The server runs in June 2020, and its periods are kept for decades.
set -euo pipefail
PATH="$(realpath "$1"):$PATH"
export DKC_ENDPOINTS=127.43.6.14:26100 DKC_TIMEOUT=120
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
refused() { dkc "$@" || [[ $? == 4 ]]; }

"${in_2020[@]}" dkc-server --data-dir data --listen $DKC_ENDPOINTS --admin-listen 127.0.0.1:0 \
    --stores 1 --shards 1 --wal-segment 16MiB >server.log 2>&1 &
pid=$!
until dkc status >/dev/null; do sleep 1; done
"${in_2020[@]}" dkc-server credentials --data-dir data >admin.pem
export DKC_CREDENTIALS=admin.pem

# It runs before and after the split, so that both checkpoints and the log have each kind of change.
change() { # change KEY MONTH
    local usage=(-n usage --at "$2")
    dkc count --session "$1" lines.txt
    dkc "${usage[@]}" reserve "$1" 600 --id settled --ttl 1h
    dkc "${usage[@]}" settle "$1" 412 --id settled
    dkc "${usage[@]}" reserve "$1" 200 --id open --ttl 1h
    # The open hold leaves room for 88.
    refused "${usage[@]}" incr "$1" 89
    dkc "${usage[@]}" incr "$1" 100 --saturate
    # At format level 12, a closing also shuts out the settle of a live hold.
    dkc namespace close usage --through "$2"
    refused "${usage[@]}" settle "$1" 7 --id open
    # At format level 12, a request's own maximum can lower a count, and a clear deletes closed periods.
    dkc -n quotas incr "$1" 600
    dkc -n quotas incr "$1" 5 --max 100 --saturate
    dkc -n cleared --at "$2" incr "$1"
    dkc namespace close cleared --through "$2"
    dkc namespace clear cleared
}
printf 'line\nline\n' >lines.txt
dkc namespace create usage --every month --zone Europe/Berlin --keep 600 --max 700
dkc namespace create quotas
dkc namespace create cleared --every month --keep 600
dkc -o csv user create web --may increment -n quotas -n usage --home quotas >user.csv
change early 2020-04
dkc cluster set --min-shards 2
# The meta shard counts, too.
until dkc node list | grep "^3 shards, each"; do sleep 1; done
change late 2020-05
dkc backup backup.dkc
stop

install -m 644 backup.dkc lines.txt user.csv "$output"
tar --owner=0 --group=0 -czf "$output/one.tar.gz" -C data .
