#!/usr/bin/env bash
# Measures the round trips that whole commands take. Each of three nodes is behind a relay that adds
# the round-trip time, for the client and the other nodes alike. A figure is the duration of a `dfs`
# process divided by that time. Prints the median, minimum and maximum of each figure.
#
# Usage: scripts/distance_figures.sh [--rounds N] [--milliseconds N] [--binary PATH] [--baseline PATH]
#
#   --rounds N         runs of each command (default: 3)
#   --milliseconds N   the round-trip time (default: 50)
#   --binary PATH      the dfs binary (default: $DFS, else a build with the `dist` profile)
#   --baseline PATH    an older binary, 0.13.1 or later, to measure too
#
# The tree has 1,000 files of 1,000 bytes in 25 directories, which have 5 parents. Needs jq and Python.

. "$(dirname "$0")/lib.sh"

rounds=3 milliseconds=50 binary='' baseline='' suffix=''
while [ $# -gt 0 ]; do
    case $1 in
        --rounds) rounds=${2:?--rounds N}; shift 2 ;;
        --milliseconds) milliseconds=${2:?--milliseconds N}; shift 2 ;;
        --binary) binary=${2:?--binary PATH}; shift 2 ;;
        --baseline) baseline=$(realpath -e "${2:?--baseline PATH}"); shift 2 ;;
        *) usage_error ;;
    esac
done
[[ $rounds =~ ^[1-9][0-9]*$ && $milliseconds =~ ^[1-9][0-9]*$ ]] || usage_error
require jq
require python3
python=$(python3 -c 'import sys; print(sys.executable)')
set_up dist "$binary"

# Replaces the cluster with three nodes behind new relays, and sets $relays to their addresses.
new_distant_cluster() {
    local name relay_port node_port join=()
    destroy_cluster
    relays=''
    for name in 1 2 3; do
        mkfifo "$work/nodes/relay$name"
        "$python" scripts/relay.py "$milliseconds" >"$work/nodes/relay$name" &
        node_pid[relay$name]=$!
        read -r relay_port node_port <"$work/nodes/relay$name" || fail "the relay has not started"
        [ "$name" = 1 ] || join=(--join "${relays%%,*}" --token "$("$dfs" token create -q)")
        start_node "$name" --advertise "$node_host:$relay_port" "${join[@]}"
        relays+=${relays:+,}$node_host:$relay_port
    done
    wait_until_healthy 60
}

# record_round_trips FIGURE ARGUMENT...: runs `dfs ARGUMENT...`. The shell's own clock is used,
# because starting `date` takes a noticeable part of a round trip.
record_round_trips() {
    local start=${EPOCHREALTIME/[.,]/} microseconds
    "$dfs" --cluster "$relays" "${@:2}" >/dev/null 2>"$work/logs/client" || fail "dfs ${*:2} has failed"
    microseconds=$((${EPOCHREALTIME/[.,]/} - start))
    record "$1, round trips$suffix" "$(calculate "$microseconds / 1000 / $milliseconds")"
}

# measure_file UNIT: puts and gets files of one KiB or MiB.
measure_file() {
    local round
    for round in $(seq "$rounds"); do
        head -c "1$1" /dev/urandom >"$work/nodes/$1$round"
        record_round_trips "put 1 $1" put "$work/nodes/$1$round" "/$1$round"
    done
    for round in $(seq "$rounds"); do
        record_round_trips "get 1 $1" get "/$1$round" "$work/nodes/$1$round.copy"
        cmp "$work/nodes/$1$round"{,.copy}
    done
}

# measure_tree ROUND
measure_tree() {
    local number directory tree=$work/nodes/tree$1
    for number in $(seq 0 24); do
        directory=$tree/d$((number / 5))/e$number
        mkdir -p "$directory"
        head -c 40000 /dev/urandom | split -b 1000 -d - "$directory/f"
    done
    record_round_trips "put -r of the tree" put -r "$tree" "/tree$1"
    record_round_trips "get -r of the tree" get -r "/tree$1" "$tree.copy"
    diff -r "$tree"{,.copy}
    record_round_trips "ls -R of the tree" ls -R "/tree$1"
}

measure() {
    local round
    new_distant_cluster
    measure_file KiB
    measure_file MiB
    for _ in $(seq "$rounds"); do record_round_trips stat stat /KiB1; done
    for round in $(seq "$rounds"); do measure_tree "$round"; done
}

[ -z "$baseline" ] || dfs=$baseline suffix=' (baseline)' measure
measure
destroy_cluster
print_figures
