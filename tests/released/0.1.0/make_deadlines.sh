#!/usr/bin/env bash
# Makes deadlines.dkc, a backup with keys that expire: ./make_deadlines.sh PROGRAMS OUTPUT
set -euo pipefail
PATH="$(realpath "$1"):$PATH"
output=$(realpath "$2")
work=$(mktemp -d)
cd "$work"
dkc-server --data-dir data --stores 1 --wal-segment 16MiB --listen 127.0.0.1:0 --admin-listen 127.0.0.1:0 >server.log &
server=$!
trap 'kill -9 $server 2>/dev/null; rm -rf "$work"' EXIT
until grep -qs '^ready' server.log; do sleep 1; done
DKC_ENDPOINTS=$(awk '/^ready/ { print $2 }' server.log)
export DKC_ENDPOINTS

# The deadline is 2200-01-01.
echo '{"key": "lasting", "count": 7, "expires_at_millis": 7258118400000}' >lasting.json
dkc namespace create quotas
dkc import lasting.json
dkc -n quotas import lasting.json
dkc incr plain 3
dkc backup "$output/deadlines.dkc"
