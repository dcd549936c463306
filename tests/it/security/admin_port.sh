# Checks a secure admin port with curl. It listens off loopback, so this must run in new network and PID namespaces.
set -euo pipefail
server=$1 dkc=$2 admin=10.7.0.1:9400
export DKC_TIMEOUT=60 DKC_CREDENTIALS=admin.pem DKC_ENDPOINTS=10.7.0.1:7400

ip link set lo up
ip address add 10.7.0.1/24 dev lo
"$server" --listen 10.7.0.1:7400 --admin-listen "$admin" --stores 2 --wal-segment 16MiB --data-dir data &> server.log &
pid=$!
trap 'tail -n 40 server.log >&2' EXIT
timeout 120 bash -c 'until grep -qs ^ready server.log; do sleep 0.1; done'
grep -q "admin  *https://$admin" server.log
"$server" credentials --data-dir data > admin.pem
"$dkc" user create prometheus --may monitor > monitor.pem
token=$(sed -n 's/^token = "\(.*\)"$/\1/p' monitor.pem)

# expect CODE TEXT CURL_ARGUMENT...
expect() {
    local reply
    reply=$(curl --silent --show-error --noproxy '*' --cacert monitor.pem --write-out '%{http_code}' "${@:3}")
    [[ $reply == *"$2"*"$1" ]] || { echo "${*:3}: expected $1 and $2, got $reply" >&2; return 1; }
}

for scheme in http https; do
    for path in livez readyz; do expect 200 ok "$scheme://$admin/$path"; done
done
for path in metrics status 'readyz?verbose'; do
    expect 403 'dkc user create' "http://$admin/$path"
    expect 401 'dkc user create' "https://$admin/$path"
    expect 200 store --oauth2-bearer "$token" "https://$admin/$path"
done
grep -q "console  *https://$admin/console" server.log
expect 403 https:// "http://$admin/console"
expect 200 '</html>' "https://$admin/console"
expect 401 'may monitor' "https://$admin/console/cluster"
expect 202 'no data yet' --oauth2-bearer "$token" "https://$admin/console/cluster"
expect 403 'may read' --oauth2-bearer "$token" "https://$admin/console/keys?namespace=0&last=300"
expect 403 https:// --oauth2-bearer "$token" "http://$admin/metrics"
timeout 120 bash -c 'until grep -qs "has leaked" server.log; do sleep 0.1; done'
"$dkc" user drop prometheus
expect 401 dropped --oauth2-bearer "$token" "https://$admin/metrics"

# This fails if the server has crashed.
kill "$pid"
wait "$pid"
