#!/usr/bin/env bash
# Measures a put and a get over a slow line: their rates against the line's, and the bytes that
# cross it against the payload. The line lies between the client and three nodes.
#
# Usage: scripts/line_figures.sh [--seconds N] [--binary PATH] [MBITS...]
#
#   --seconds N     size of the file, as the time that the line needs for it (default: 20)
#   --binary PATH   the dfs binary (default: $DFS, else a release build)
#   MBITS           rates of the line in Mbit/s (default: 1 8 100)
#
# Needs jq, ip, tc and user namespaces. Shapes only the loopback device of a namespace of its own.

if [ -z "${IN_NAMESPACE:-}" ] && [[ " $* " != *' --help '* ]]; then
    IN_NAMESPACE=1 exec unshare --map-root-user --net "$0" "$@"
fi

. "$(dirname "$0")/lib.sh"

seconds=20 binary='' rates=()
while [ $# -gt 0 ]; do
    case $1 in
        --seconds) seconds=${2:?--seconds N}; shift 2 ;;
        --binary) binary=${2:?--binary PATH}; shift 2 ;;
        [1-9]*) rates+=("$1"); shift ;;
        *) usage_error ;;
    esac
done
[ ${#rates[@]} -gt 0 ] || rates=(1 8 100)
require jq
set_up release "$binary"

# The client sends from 127.0.0.1, and the nodes from their own address.
node_host=127.0.0.2
ip link set lo up mtu 1500
new_cluster

# shape MBITS: limits what the client sends (class 1:1) and receives (1:2), with queues of 200 ms.
shape() {
    local class direction=([1]=src [2]=dst)
    tc qdisc del dev lo root 2>/dev/null || true
    tc qdisc add dev lo root handle 1: htb
    for class in 1 2; do
        tc class add dev lo parent 1: classid "1:$class" htb rate "${1}mbit" burst 32k quantum 1500
        tc qdisc add dev lo parent "1:$class" tbf rate "${1}mbit" burst 32k latency 200ms
        tc filter add dev lo parent 1: protocol ip u32 \
            match ip "${direction[$class]}" 127.0.0.1 flowid "1:$class"
    done
}

# carried CLASS: prints the bytes that have crossed one direction, with their headers.
carried() { tc -s class show dev lo classid "1:$1" | awk '/Sent/ { print $2; exit }'; }

# measure VERB CLASS SOURCE TARGET: transfers $bytes over a line of $mbits.
measure() {
    local name before
    name=$(printf '%s, %3d Mbit per second' "$1" "$mbits")
    before=$(carried "$2")
    record_rate "$name: rate against the line's" "$bytes * 8 / $mbits / 1e6" "$dfs" "$1" -q "$3" "$4"
    record "$name: bytes carried against the payload" "$(calculate "($(carried "$2") - $before) / $bytes")"
}

for mbits in "${rates[@]}"; do
    bytes=$((mbits * seconds * 125000))
    head -c "$bytes" /dev/urandom >"$work/file"
    shape "$mbits"
    measure put 1 "$work/file" "/file$mbits"
    measure get 2 "/file$mbits" "$work/back"
    cmp "$work/file" "$work/back" || fail "the file has changed"
    rm "$work/file" "$work/back"
done
print_figures
