#!/usr/bin/env bash
# Tries a Debian package under a real systemd, in a container without a network: installation, kill -9, upgrade, a reboot
# on which the address comes late, purge, and a node that root has formatted. No count may be lost.
#
#   sudo apt-get install mmdebstrap systemd-container
#   sudo tools/package/try.sh target/package/dkc_*.deb [ROOT]
#
# ROOT is a Debian system that this script copies. Without it, mmdebstrap makes one.
set -euo pipefail
package=$(realpath "$1")
work=$(mktemp -d)
root=$work/root
container=

shut_down() {
    [[ -n $container ]] || return 0
    kill "$container"
    wait "$container" || true
    container=
}
trap 'shut_down; rm -rf "$work"' EXIT

# Repeats a command until it succeeds, for two minutes at most.
await() {
    for _ in $(seq 240); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.5
    done
    inside journalctl --no-pager --lines 40 --unit dkc-server >&2 || true
    echo "FAILED: $*" >&2
    exit 1
}
inside() { nsenter --all --target "$(pgrep --parent "$container" --exact systemd)" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }
boot() {
    systemd-nspawn --quiet --register=no --keep-unit --private-network --rlimit=RLIMIT_MEMLOCK=64M --boot --directory "$root" \
        </dev/null >"$work/console" 2>&1 &
    container=$!
    await inside systemctl is-active basic.target
}
expect() { # expect WHAT WANTED FOUND
    [[ $3 == "$2" ]] || { echo "FAILED: $1: wanted $2, found $3" >&2; exit 1; }
    echo "ok: $1"
}
server_id() { inside systemctl show --value --property MainPID dkc-server; }
has_restarted() { [[ $(server_id) != "$1" ]] && inside systemctl is-active dkc-server; }
# systemd restarts a server that has crashed, so only the journal shows it.
expect_no_crash() {
    local log crash
    log=$(inside journalctl --no-pager --boot --unit dkc-server)
    crash=$(grep -E 'panicked at |code=(dumped|killed)' <<<"$log" | grep -v status=9/KILL || true)
    [[ -z $crash ]] || tail -n 40 <<<"$log" >&2
    expect "the server has not crashed" "" "$crash"
}
install_package() { inside dpkg --install /root/dkc.deb >/dev/null; }

if [[ -n ${2:-} ]]; then
    cp -a "$2" "$root"
else
    mmdebstrap --quiet --variant=apt --include=systemd,systemd-sysv,iproute2,procps,dbus stable "$root"
fi
cp "$package" "$root/root/dkc.deb"
boot

install_package
expect "the installation starts nothing" 0 "$(server_id)"
echo "stores = 2" >>"$root/etc/dkc/dkc.toml"
inside systemctl enable --quiet --now dkc-server
expect "the unit counts" 3 "$(inside dkc incr apples 3)"

before=$(server_id)
inside kill -9 "$before"
await has_restarted "$before"
expect "the count survives kill -9" 3 "$(inside dkc get apples)"

before=$(server_id)
install_package
expect "an upgrade restarts nothing" "$before" "$(server_id)"

# The first start waits for the address in vain, so systemd has to start the server again.
printf 'listen = "192.0.2.1:7400"\nnetwork_wait = "5s"\n' >>"$root/etc/dkc/dkc.toml"
expect_no_crash
shut_down
boot
await inside sh -c 'systemctl show --value --property NRestarts dkc-server | grep -qv "^0$"'
inside ip address add 192.0.2.1/32 dev lo
await inside systemctl is-active dkc-server
inside sh -c 'dkc-server credentials --data-dir /var/lib/dkc >/root/admin.pem'
expect "the count survives a reboot with a late address" 3 \
    "$(inside dkc --credentials /root/admin.pem --endpoints 192.0.2.1:7400 get apples)"

inside dpkg --purge dkc >/dev/null
expect "a purge stops the server" "" "$(inside pgrep dkc-server)"
expect "a purge leaves no link" "" "$(find "$root/etc" -name 'dkc*')"
install_package
inside systemctl start dkc-server
expect "the count survives a purge" 3 "$(inside dkc get apples)"

inside systemctl stop dkc-server
inside sh -ec 'cd /root; find /var/lib/dkc -mindepth 1 -delete; echo "member = true" >>/etc/dkc/dkc.toml
    dkc-server new-cluster --stores 2 --nodes 192.0.2.1:7400; dkc-server format --node 1 --data-dir /var/lib/dkc' >/dev/null
inside systemctl start dkc-server
inside sh -c 'dkc-server credentials --data-dir /var/lib/dkc >/root/admin.pem'
expect "a node that root has formatted counts" 1 "$(inside dkc --credentials /root/admin.pem incr pears)"
expect_no_crash
