#!/usr/bin/env bash
# Makes the files of this directory with the binaries of 0.12.0: ./make.sh PROGRAMS OUTPUT
# It needs libfaketime. The server runs in June 2020, and its periods are kept for decades.
set -euo pipefail
PATH="$(realpath "$1"):$PATH"
export DKC_ENDPOINTS=127.43.6.15:26100 DKC_TIMEOUT=120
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
refused() { "$@" || [[ $? == 4 ]]; }

"${in_2020[@]}" dkc-server --data-dir data --listen $DKC_ENDPOINTS --admin-listen 127.0.0.1:0 \
    --stores 1 --shards 1 --wal-segment 16MiB >server.log 2>&1 &
pid=$!
until dkc status >/dev/null; do sleep 1; done
"${in_2020[@]}" dkc-server credentials --data-dir data >admin.pem
export DKC_CREDENTIALS=admin.pem

# It runs before and after the split, so that both checkpoints and the log have each kind of change.
change() { # change CUSTOMER MONTH
    local at=(--at "$2-15T12:00:00Z") team=(--also "$1/red")
    tokens() { dkc -n tokens "${at[@]}" "$@"; }
    limit() { dkc -n tokens:limits set -- "$@"; }
    limit "$1" 700
    limit "$1/red" 650
    dkc -n tokens:topups "${at[@]}" incr "$1" 500 --id pay
    tokens reserve "$1" 600 "${team[@]}" --id settled --ttl 1h
    tokens settle "$1" 412 "${team[@]}" --id settled
    # The team has no room, in any period.
    refused tokens incr "$1" 300 "${team[@]}" --id refused
    tokens correct "$1" -12 "${team[@]}" --id ticket
    tokens incr "$1" 3 --also "$1/ann" --id erased
    dkc -n tokens erase "$1/ann"
    tokens incr "$1" 1 --id brief --id-ttl 1s
    # At format level 13, a key can count without its group, and a settle can omit a held key.
    tokens incr "$1/alone" 5000
    tokens reserve "$1" 90 "${team[@]}" --id partly --ttl 1h
    tokens settle "$1" 60 --id partly
    # A top-up adds to a limit of 0, and a limit can be negative, or end with a star.
    limit "$1-zero" 0
    dkc -n tokens:topups "${at[@]}" incr "$1-zero" 40 --id pay
    tokens incr "$1-zero" 30
    limit "$1-negative" -1
    limit "$1/user:*" 1
    tokens incr "$1" 6 --also "$1/user:bob" --id starred
    # A refused increment gives its TTL to a key without one.
    dkc set "$1-ban" 999
    refused dkc incr "$1-ban" --max 5 --ttl 1h
    dkc incr "$1"
}
dkc namespace create tokens --metered --every month --keep 600 --max 100 --id-ttl 15000d
dkc -o csv user create biller --may bill -n tokens >user.csv
change early 2020-05
dkc namespace close tokens --through 2020-05 --force
dkc cluster set --min-shards 2
# The meta shard counts, too.
until dkc node list | grep "^3 shards, each"; do sleep 1; done
change late 2020-06
dkc backup backup.dkc
dkc list --sorted >lists.txt
for options in tokens:limits {tokens,tokens:topups}" --at 2020-0"{5,6}; do
    # shellcheck disable=SC2086 # The options are several words.
    dkc -n $options list --sorted >>lists.txt
done
dkc export --all --sorted export
stop

install -m 644 backup.dkc lists.txt user.csv "$output"
tar --owner=0 --group=0 -czf "$output/export.tar.gz" -C export .
tar --owner=0 --group=0 -czf "$output/one.tar.gz" -C data .
