#!/usr/bin/env bash
# Checks the metrics, the alert rules and the dashboard: first with promtool, then with a real
# Prometheus that scrapes three nodes, one of which is killed. Takes about two minutes.
#
#   scripts/monitoring.sh    # DFS=PATH uses that binary instead of a debug build
. "$(dirname "$0")/lib.sh"
. scripts/setup.sh
require jq
require curl

# Unpacks the Debian package, because installing it would also start a server.
install_prometheus() {
    need apt-get apt
    [ "$EUID" != 0 ] || apt-get update -qq
    mkdir "$prefix"
    (cd "$prefix" && apt-get download -qq prometheus && dpkg --extract ./*.deb . && rm ./*.deb)
}

if ! command -v prometheus >/dev/null || ! command -v promtool >/dev/null; then
    install_once prometheus install_prometheus /etc/os-release
    PATH=$PATH:$prefix/usr/bin
fi
set_up dev

files=packaging/monitoring

# gateway_of NODE GATEWAY: prints the address of a node's gateway.
gateway_of() { grep -oP " $2=\K\S+" "$work/nodes/$1.out"; }

# query EXPRESSION: prints the result as a JSON array.
query() {
    curl -sS --fail-with-body "http://$prometheus/api/v1/query" --data-urlencode "query=$1" |
        jq -ce .data.result
}

has_data() { [ "$(query "$1" | jq length)" -gt 0 ]; }

# wait_for SECONDS EXPRESSION
wait_for() {
    poll "$1" 0.5 has_data "$2" || fail "no data for: $2"
    echo "ok: $2"
}

check_runbooks() {
    local anchor code
    for anchor in $(grep -oP 'monitoring\.md#\K\w+' $files/alerts.yml); do
        grep -qix "### $anchor" docs/guide/monitoring.md || fail "monitoring.md has no section $anchor"
    done
    for code in $(query dfs_health_check | jq -r '.[].metric.code'); do
        grep -qxE "### \`?$code\`?" docs/guide/health.md || fail "health.md has no section $code"
    done
}

# The commands of docs/guide/monitoring.md.
create_key() {
    "$dfs" user add prometheus >/dev/null
    "$dfs" --json key create --user prometheus --read-only --prefix /nowhere |
        jq -r '.access_key + ":" + .secret_key' >"$work/dfs.key"
}

read_prometheus_address() {
    prometheus=$(grep -soP 'msg="Listening on" address=\K\S+' "$work/logs/prometheus") &&
        curl -sf "http://$prometheus/-/ready" >/dev/null
}

start_prometheus() {
    local targets
    targets="\"$(gateway_of 1 http)\", \"$(gateway_of 2 http)\", \"$(gateway_of 3 http)\""
    sed -e "s/targets: .*/targets: [$targets]/" -e 's/interval: 15s/interval: 1s/' \
        $files/prometheus.yml >"$work/prometheus.yml"
    cp $files/alerts.yml "$work/"
    promtool check config "$work/prometheus.yml"
    prometheus --config.file "$work/prometheus.yml" --storage.tsdb.path "$work/tsdb" \
        --web.listen-address 127.0.0.1:0 2>"$work/logs/prometheus" &
    poll 60 0.2 read_prometheus_address || fail "Prometheus has not started"
}

make_requests() {
    head -c 2M /dev/urandom | "$dfs" -q put - "/file-$1"
    "$dfs" cat "/file-$1" >/dev/null
    "$dfs" stat /missing 2>/dev/null || true
    curl -s "http://$(gateway_of 1 s3)/" >/dev/null
}

# Each name in the rules and the dashboard must exist, and each metric must be documented.
check_names() {
    local known name
    known=$(curl -sf "http://$prometheus/api/v1/label/__name__/values" | jq -r '.data[]')
    for name in $(grep -ohE '\b(dfs|process)_[a-z_]+' $files/{alerts.yml,dashboard.json} | sort -u); do
        grep -qx "$name" <<<"$known" || fail "no node exports $name"
    done
    for name in $(grep -E '^(dfs|process)_' <<<"$known" | sed -E 's/_(bucket|sum|count)$//' | uniq); do
        grep -qF "\`$name\`" docs/guide/monitoring.md || fail "monitoring.md does not list $name"
    done
}

check_dashboard() {
    local expression count=0
    while read -r expression; do
        has_data "$expression" || fail "no data for the dashboard's query: $expression"
        count=$((count + 1))
    done < <(jq -r '.panels[].targets[]?.expr' $files/dashboard.json |
        sed -e 's/[$]job/dfs/g' -e 's/[$]instance/.*/g' -e 's/[$]__rate_interval/5m/g')
    [ "$count" -gt 0 ] || fail "the dashboard has no queries"
    echo "ok: all $count queries of the dashboard return data"
}

promtool check rules $files/alerts.yml
promtool test rules $files/alerts_test.yml

DFS_HTTP=127.0.0.1:0 DFS_S3=127.0.0.1:0 new_cluster
create_key
make_requests 1
for node in 1 2 3; do
    curl -sSf -H "Authorization: Bearer $(<"$work/dfs.key")" "http://$(gateway_of $node http)/metrics" |
        promtool check metrics || fail "promtool rejects the metrics of node $node"
done
echo "ok: promtool accepts the metrics"

start_prometheus
wait_for 60 'sum(up) == 3'
make_requests 2
wait_for 30 'sum(increase(dfs_written_bytes_total[5m])) > 1e6'
wait_for 30 'count(dfs_cluster_health) == 1'
! has_data 'ALERTS{alertstate="firing"}' || fail "a healthy cluster has alerts: $(query ALERTS)"

# The node that reports the health, so that another has to take over.
victim=$(query 'dfs_node_id and dfs_cluster_health' | jq -r '.[0].value[1]')
kill_node "$victim"
wait_for 30 'ALERTS{alertname="DfsHealthWarning", code="node_down"}'
wait_for 30 'sum(increase(dfs_raft_leader_changes_total[5m])) > 0'
"$dfs" stat /missing 2>/dev/null || true
wait_for 90 "ALERTS{alertname=\"DfsNodeDown\", alertstate=\"firing\", instance=\"$(gateway_of "$victim" http)\"}"
check_names
check_dashboard
check_runbooks

# Without a quorum, the last node must still be scraped and must say so.
kill_node $((victim % 3 + 1))
wait_for 60 'ALERTS{alertname="DfsHealthCritical"}'
check_runbooks
curl -sf "http://$prometheus/api/v1/rules" | jq -e 'all(.data.groups[].rules[]; .health == "ok")' \
    >/dev/null || fail "Prometheus cannot evaluate a rule"
echo "monitoring: passed"
