#!/usr/bin/env bash
# Makes the files of this folder with the programs of version 0.1.0: ./make.sh PROGRAMS OUTPUT
# Both files have the same counts: one is a backup of a running server, the other is salvaged after a kill.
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
dkc-server credentials --data-dir data >admin.pem
export DKC_ENDPOINTS DKC_CREDENTIALS=admin.pem

printf '%s\n' one two two >"$output/lines.txt"
dkc namespace create dropped
dkc namespace drop dropped
dkc namespace create stock --min 0 --max 100
dkc namespace clear stock
dkc namespace create yearly --every 366d --keep 500
dkc count --session nightly "$output/lines.txt"
dkc -n stock count --session nightly "$output/lines.txt"
dkc -n yearly --at 2020-06-15 incr past 20
dkc incr --escaped '\xff\x00' -9223372036854775808
dkc cluster set --dead-after 90s
dkc -o csv user create web --may read >"$output/user.csv"

# This job stays open until the backup is done.
mkfifo input
dkc count --session running <input &
exec 3>input
until dkc session list | grep -q '^running'; do sleep 1; done
dkc backup "$output/backup.dkc"
kill -9 $! $server
wait || true
dkc-server salvage --data-dir data "$output/salvaged.dkc"
