#!/usr/bin/env bash
# Compares dfs with MinIO, SeaweedFS and Garage on a small rack: three hosts and a client in network
# namespaces on one bridge. Each system runs alone in its turn, and is told to sync. Prints a Markdown
# table with the medians of wall and processor seconds, and the servers' memory afterwards.
#
# Usage: scripts/rack_figures.sh [OPTION...]
#
#   --binary PATH     the dfs binary (default: $DFS, else a build with the `dist` profile)
#   --baseline PATH   an older dfs binary, 0.13.1 or later
#   --systems LIST    of dfs, baseline, dfs-s3, minio, seaweedfs, garage (default: dfs, the baseline
#                     if there is one, and the three peers). dfs-s3 is dfs through its S3 gateway
#   --works LIST      of big (1 GiB), tree (5,000 small files), mid (300 files of 1 MiB)
#                     (default: big,tree,mid)
#   --rounds N        runs of each work (default: 3)
#   --mtu BYTES       of all links (default: 1500)
#   --json FILE       also write the results there, for scripts/rack/chart.py
#
# SHRINK=N divides the works by N, to try the script. The peers are installed into the user's cache,
# or into the directory $PEERS; that needs micromamba. Needs root, 15 GB in $TMPDIR and 2 GB in /dev/shm.

caller_dir=$PWD
. "$(dirname "$0")/lib.sh"
. scripts/rack/network.sh
. scripts/rack/systems.sh

binary='' baseline='' systems='' works=big,tree,mid rounds=3 mtu=1500 json='' shrink=${SHRINK:-1}
absolute() { (cd "$caller_dir" && realpath "$1"); }
while [ $# -gt 1 ]; do
    case $1 in
        --binary) binary=$(absolute "$2") ;;
        --baseline) baseline=$(absolute "$2") ;;
        --systems) systems=$2 ;;
        --works) works=$2 ;;
        --rounds) rounds=$2 ;;
        --mtu) mtu=$2 ;;
        --json) json=$(absolute "$2") ;;
        *) usage_error ;;
    esac
    shift 2
done
[ $# = 0 ] || usage_error
systems=${systems:-dfs,${baseline:+baseline,}minio,seaweedfs,garage}
[[ $systems, =~ ^((dfs|baseline|dfs-s3|minio|seaweedfs|garage),)+$ ]] || usage_error
[[ $works, =~ ^((big|tree|mid),)+$ ]] || usage_error
for number in "$rounds" "$mtu" "$shrink"; do
    [[ $number =~ ^[1-9][0-9]*$ ]] || usage_error
done
[[ $systems != *baseline* || -x $baseline ]] || fail "--baseline must name an executable file"
[ "$(id -u)" = 0 ] || fail "network namespaces need root"

. scripts/setup.sh
need ip iproute2
need jq jq
need python3 python3
python=$(python3 -c 'import sys; print(sys.executable)')
[[ $systems, =~ ^((dfs|baseline),)+$ ]] || install_peers
set_up dist "$binary"
use_memory_dir

# measure STEP COMMAND...: runs a command of the client, and adds a sample of $system and $label. The
# processor time is that of the client and all servers.
measure() {
    local TIMEFORMAT='%R %U %S' ticks wall user kernel
    sync
    ticks=$(cpu_ticks)
    { time "${@:2}" >/dev/null 2>"$work/logs/client"; } 2>"$work/time" || fail "$system: cannot $1 $label"
    ticks=$(($(cpu_ticks) - ticks))
    read -r wall user kernel < <(tr , . <"$work/time")
    jq -n --arg work "$1 $label" --argjson wall "$wall" \
        --argjson cpu "$(calculate "$user + $kernel + $ticks / $(getconf CLK_TCK)")" \
        '{$work, $wall, $cpu}' >>"$work/samples/$system"
}

# run_round WORK ROUND: stores new files, fetches them and compares them.
run_round() {
    local name=$1$2 source=$memory_dir/source copy=$memory_dir/copy
    label=$("$python" scripts/rack/files.py "$1" "$2" "$shrink" "$source")
    measure put "${client}_put" "$source" "$name"
    measure get "${client}_get" "$name" "$copy"
    diff -rq "$source" "$copy" >&2 || fail "$system has returned other files than it was given"
    if [ "$1" = tree ]; then
        measure list "${client}_list" "$name"
        measure remove "${client}_remove" "$name"
    fi
    rm -r "$source" "$copy"
}

# Prints the result of $system as JSON, while its servers still run.
summarize() {
    local name
    for name in "${!node_pid[@]}"; do node_rss_mib "$name"; done >"$work/memory"
    jq -s --arg system "$system" --arg title "$title" --arg version "$version" \
        --slurpfile memory "$work/memory" '
        def median: sort | (.[(length - 1) / 2 | floor] + .[length / 2 | floor]) / 2;
        {$system, $title, $version, memory_mib: ($memory | add | round),
         works: (reduce .[] as $sample ({}; .[$sample.work] += [$sample]) | map_values({
             wall_seconds: (map(.wall) | median),
             cpu_seconds: (map(.cpu) | median),
             wall_samples: map(.wall)}))}' "$work/samples/$system"
}

print_table() {
    jq -r '
        def fixed($digits): pow(10; $digits) as $unit | (. * $unit | round) as $scaled
            | "\($scaled / $unit | floor).\($scaled % $unit + $unit | tostring | .[1:])";
        def row: "| \(join(" | ")) |";
        .systems as $systems
        | (["wall seconds (processor seconds), MTU \(.mtu)", ($systems[] | "\(.title) \(.version)")] | row),
          "|---" * ($systems | length + 1) + "|",
          ($systems[0].works | keys_unsorted[] as $work
              | [$work, ($systems[].works[$work] | "\(.wall_seconds | fixed(2)) (\(.cpu_seconds | fixed(1)))")]
              | row),
          (["memory of all servers afterwards, MiB", ($systems[].memory_mib | tostring)] | row)
        ' "$work/results.json"
}

create_rack "$mtu"
for system in ${systems//,/ }; do
    echo "measuring: $system" >&2
    "start_${system//-/_}"
    for kind in ${works//,/ }; do
        for ((round = 0; round < rounds; round++)); do run_round "$kind" "$round"; done
    done
    summarize >>"$work/systems.json"
    destroy_cluster
done
jq -s --argjson mtu "$mtu" --argjson rounds "$rounds" --argjson cores "$(nproc)" \
    '{$mtu, $rounds, $cores, systems: .}' "$work/systems.json" >"$work/results.json"
print_table
[ -z "$json" ] || cp "$work/results.json" "$json"
