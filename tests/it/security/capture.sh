# Sets up three nodes as the manual says, lets a fourth join, counts, and captures all traffic in the file `capture`.
# Each node has a network namespace. The script itself must run in new network, mount and PID namespaces.
set -euo pipefail
server=$1 dkc=$2 flag=$3
export DKC_TIMEOUT=60 DKC_CREDENTIALS=admin.pem

mount -t tmpfs none /run
echo "127.0.0.1 localhost" > hosts
ip link set lo up
ip link add lan type bridge
ip address add 10.7.0.100/24 dev lan
ip link set lan up
for n in 1 2 3 4; do
    echo "10.7.0.$n db$n" >> hosts
    ip netns add "db$n"
    ip link add "port$n" type veth peer name eth0 netns "db$n"
    ip link set "port$n" master lan up
    ip -n "db$n" address add "10.7.0.$n/24" dev eth0
    ip -n "db$n" link set eth0 up
    ip -n "db$n" link set lo up
done
mount --bind hosts /etc/hosts

servers=()
trap 'tail -n 40 ./*.log >&2' EXIT

# await FILE TEXT
await() {
    local until=$((SECONDS + 120))
    while ((SECONDS < until)); do
        grep -qs "$2" "$1" && return
        sleep 0.1
    done
    return 1
}

tcpdump -i any -Z root -B 131072 -U -w capture 2> tcpdump.log &
tcpdump=$!
await tcpdump.log listening

"$server" new-cluster --stores 2 --nodes db1:7400,db2:7400,db3:7400
for n in 1 2 3; do
    "$server" format --node "$n" --data-dir "db$n" --wal-segment 16MiB
    ip netns exec "db$n" "$server" "$flag" --data-dir "db$n" &> "db$n.log" &
    servers+=($!)
done
for n in 1 2 3; do await "db$n.log" ^ready; done
"$server" credentials --data-dir db1 > admin.pem
"$dkc" namespace create views
"$dkc" user create web --may count --namespace views > web.pem

"$server" invite --data-dir db1 > db4.toml
ip netns exec db4 "$server" join db4.toml --at db4:7400 --stores 2 --data-dir db4 -- "$flag" --wal-segment 16MiB &> db4.log &
servers+=($!)
await db4.log ^ready
for n in 1 2 3 4; do
    test "$("$dkc" --credentials web.pem --endpoints "db$n:7400" -n views incr canary-key)" = "$n"
done

# Once this connection is in the capture, all earlier ones are.
echo end-of-capture > /dev/tcp/db1/7400
await capture end-of-capture
kill "$tcpdump"
wait "$tcpdump"
grep "^0 packets dropped by kernel" tcpdump.log

# This fails if a server has crashed.
for pid in "${servers[@]}"; do kill -0 "$pid"; done
