#!/usr/bin/env bash
# Makes the files of this folder with the programs of commit ec31171: ./make.sh PROGRAMS OUTPUT
# It needs libfaketime. The server runs in June 2020.
set -euo pipefail
PATH="$(realpath "$1"):$PATH"
export DKC_ENDPOINTS=127.43.6.12:26100 DKC_TIMEOUT=120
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

printf 'line\nline\n' >lines.txt
for namespace in ads-eu bills; do
    dkc namespace create $namespace
    dkc -n $namespace incr known 7
done

# Quotas are set before and after a split, so that the log has several changes of them.
dkc count --session early lines.txt
dkc cluster set --memory-quota 'ads-*=1B' --memory-quota 'removed=1GiB' --memory-quota 'bills=50%'
dkc cluster set --min-shards 2
# The meta shard counts, too.
until dkc node list | grep "^3 shards, each"; do sleep 1; done
dkc count --session late lines.txt
dkc cluster set --memory-quota 'removed=none' --memory-quota 'bills=25%' --memory-quota '=16MiB'
dkc backup backup.dkc
stop

install -m 644 backup.dkc lines.txt "$output"
tar --owner=0 --group=0 -czf "$output/one.tar.gz" -C data .
