#!/usr/bin/env bash
# Makes the files of this directory with the binaries of 0.9.0: ./make.sh PROGRAMS OUTPUT
# The log has format level 11, and ends among the stale sectors of a reused file.
set -euo pipefail
PATH="$(realpath "$1"):$PATH"
export DKC_ENDPOINTS=127.43.6.13:26100
output=$(realpath "$2")
work=$(mktemp -d)
cd "$work"

dkc-server --data-dir data --listen $DKC_ENDPOINTS --admin-listen 127.0.0.1:0 \
    --stores 1 --shards 1 --wal-segment 16MiB --checkpoint-log 16MiB >server.log 2>&1 &
pid=$!
trap 'kill -9 $pid 2>/dev/null || true; rm -rf "$work"' EXIT
until dkc status >/dev/null; do sleep 1; done

# One long key fills the log with data that compresses well.
dkc-bench run --keys 1 --key-bytes 1000 --batch 500 --connections 1 --depth 1 --warmup 0 --requests 340
dkc incr last 7
dkc export -o csv >"$output/one.csv"
kill -9 $pid
wait $pid || true
tar --owner=0 --group=0 -czf "$output/one.tar.gz" -C data .
