# shellcheck shell=bash
# Shared code of the scripts that run dfs nodes. Source it first, then call `set_up` once:
#
#   . "$(dirname "$0")/lib.sh"
#   set_up release
#   new_cluster
#   record_seconds "mkdir, seconds" "$dfs" mkdir /a
#   print_figures
#
# Sourcing this file enables `set -euo pipefail`, changes to the repository root and handles
# `--help`, which prints the comment at the top of the script.
#
# Functions that read the JSON output of dfs need jq; a script that uses them calls `require jq`.

set -euo pipefail

script_path=$(realpath "$0")
script_name=$(basename "$0" .sh)
cd "$(dirname "${BASH_SOURCE[0]}")/.."

dfs=  # Absolute path of the binary under test. Set by `set_up`.
work= # Temporary directory, removed on exit. Set by `set_up`.
# By node name: the process ID while the node runs, its ID in the cluster, its listen address.
declare -A node_pid=() node_id=() node_address=()
node_host=127.0.0.1 # The address on which nodes listen.
node_port=0         # Their port; 0 takes a free one.
exit_hooks=()

# Generous, because a node may replay its log or join a cluster that is under load.
readonly NODE_START_SECONDS_MAX=120

# --- Usage and errors ---

# Prints the comment at the top of the script.
usage() { awk 'NR > 1 { if (!sub(/^# ?/, "")) exit; print }' "$script_path"; }

# Prints the usage to standard error and exits with status 2.
usage_error() {
    usage >&2
    exit 2
}

for argument in "$@"; do
    if [[ $argument == --help || $argument == -h ]]; then
        usage
        exit 0
    fi
done
unset argument

# fail MESSAGE: prints the message and the last lines of each node's log, and exits with status 1.
fail() {
    echo "$script_name: $*" >&2
    if [ -n "$work" ]; then tail -v -n 20 "$work"/logs/* >&2 2>/dev/null || true; fi
    exit 1
}

# require COMMAND: installs the Debian package of the same name unless the command exists.
require() { command -v "$1" >/dev/null || { . scripts/setup.sh && need "$1" "$1"; }; }

# --- Set-up and clean-up ---

# set_up PROFILE [BINARY]: sets $dfs, creates $work, registers the clean-up and isolates the script
# from the user's configuration.
#
# The binary is BINARY, else $DFS, else a new build with the Cargo profile PROFILE. The profile
# `none` builds nothing and may leave $dfs empty.
#
# Run cargo and rustc before this function, not after it: it changes $HOME.
set_up() {
    local profile=$1
    dfs=${2:-${DFS:-}}
    if [ -z "$dfs" ] && [ "$profile" != none ]; then
        . scripts/setup.sh
        cargo build --locked --profile "$profile" --bin dfs
        dfs=${CARGO_TARGET_DIR:-target}/${profile/#dev/debug}/dfs
    fi
    if [ -n "$dfs" ]; then
        [[ -f $dfs && -x $dfs ]] || fail "$dfs is not an executable file"
        dfs=$(realpath "$dfs")
    fi

    work=$(mktemp -d)
    trap clean_up EXIT
    trap 'exit 130' INT TERM
    mkdir "$work/nodes" "$work/logs" "$work/samples"
    isolate_configuration
}

# Makes $work the home of all nodes and clients, so that the user's settings do not affect the
# script and the script cannot reach the user's cluster. Removes all DFS_* variables: export
# settings after `set_up`.
isolate_configuration() {
    local name
    for name in $(compgen -e DFS_); do unset "$name"; done
    unset XDG_CONFIG_HOME XDG_STATE_HOME XDG_DATA_HOME
    export HOME=$work
    # An explicit, empty file keeps dfs from reading /etc/dfs/dfs.toml.
    export DFS_CONFIG=$work/settings.toml
    : >"$DFS_CONFIG"
}

# on_exit FUNCTION: runs the function on exit, after all background jobs have been killed and
# before $work is removed.
on_exit() { exit_hooks+=("$1"); }

# Sets $memory_dir to a temporary directory in memory. With the client's files there, only the nodes
# use the disk.
use_memory_dir() {
    memory_dir=$(mktemp -d -p /dev/shm)
    on_exit remove_memory_dir
}

remove_memory_dir() { rm -rf "$memory_dir"; }

clean_up() {
    local job hook
    set +e
    {
        for job in $(jobs -pr); do kill_process_tree "$job"; done
        wait
    } 2>/dev/null
    for hook in "${exit_hooks[@]}"; do "$hook"; done
    rm -rf --one-file-system "$work"
}

# kill_process_tree PID: kills a process and its descendants. Each is stopped first, so that it
# cannot start another child meanwhile.
kill_process_tree() {
    local child
    kill -STOP "$1"
    for child in $(pgrep -P "$1"); do kill_process_tree "$child"; done
    kill -KILL "$1"
}

# --- Waiting ---

# poll SECONDS INTERVAL COMMAND...: runs the command every INTERVAL seconds until it succeeds.
# Returns 1 if it has not succeeded after SECONDS.
poll() {
    local deadline=$((SECONDS + $1)) interval=$2
    shift 2
    until "$@"; do
        [ "$SECONDS" -lt "$deadline" ] || return 1
        sleep "$interval"
    done
}

# status_matches FILTER: succeeds if `dfs status` responds and the jq filter is true for its JSON.
status_matches() { "$dfs" --json status 2>/dev/null | jq -e "$1" >/dev/null; }

# wait_until_healthy SECONDS: waits for green health, or fails.
#
# Disk usage warnings are ignored, because other programs may have filled the disk. A node in the
# state `warning` or `critical` adds exactly one reason, so any further reason is another problem.
wait_until_healthy() {
    poll "$1" 0.1 status_matches \
        '(.reasons | length) == ([.nodes[] | select(.state == "warning" or .state == "critical")] | length)' ||
        fail "the cluster is not healthy after $1 s: $("$dfs" status 2>&1)"
}

# --- Nodes and clusters ---
#
# A node has a name that the script chooses. Its data is in $work/nodes/NAME and its log in
# $work/logs/NAME. To give it a setting, prefix the call: `DFS_GRACE=0s start_node 1`.

# start_node NAME [--data DIRECTORY] [SERVE-ARGUMENT...]: starts or restarts a node on a free port
# and waits for its `ready` line.
start_node() {
    local name=$1 data=$work/nodes/$1 output=$work/nodes/$1.out
    shift
    if [ "${1:-}" = --data ]; then
        data=$2
        shift 2
    fi
    # Truncate before the start, or the `ready` line of the previous incarnation could be read.
    : >"$output"
    "$dfs" serve --data "$data" --listen "$node_host:$node_port" "$@" >"$output" 2>>"$work/logs/$name" &
    node_pid[$name]=$!
    # The interval is short because start-up time is one of the measured figures.
    poll "$NODE_START_SECONDS_MAX" 0.01 read_ready_line "$name" ||
        fail "node $name is not ready after $NODE_START_SECONDS_MAX s"
}

# read_ready_line NAME: stores the node's ID and address if it is ready. Fails if it has exited.
read_ready_line() {
    local name=$1 pattern='ready node=([0-9]+) listen=([^ ]+) '
    if [[ $(<"$work/nodes/$name.out") =~ $pattern ]]; then
        # shellcheck disable=SC2034 # Read by the scripts.
        node_id[$name]=${BASH_REMATCH[1]}
        node_address[$name]=${BASH_REMATCH[2]}
        return 0
    fi
    kill -0 "${node_pid[$name]}" 2>/dev/null || fail "node $name exited during start-up"
    return 1
}

# join_node NAME: starts a new node that joins the cluster through node 1.
join_node() {
    local token
    token=$("$dfs" token create -q)
    start_node "$1" --join "${node_address[1]}" --token "$token"
}

# wait_for_exit NAME: waits until the node's process has exited, with any status.
wait_for_exit() {
    wait "${node_pid[$1]}" 2>/dev/null || true
    unset "node_pid[$1]"
}

# stop_node NAME: shuts a node down gracefully. Its data stays.
stop_node() {
    kill "${node_pid[$1]}"
    wait_for_exit "$1"
}

# kill_node NAME: kills a node with SIGKILL. Its data stays.
kill_node() {
    {
        kill -KILL "${node_pid[$1]}" || true
        wait_for_exit "$1"
    } 2>/dev/null # Hides the shell's "Killed" notice.
}

# Kills all nodes and removes their data, their logs and the client's credentials.
destroy_cluster() {
    local name
    for name in "${!node_pid[@]}"; do kill_node "$name"; done
    rm -rf "$work"/nodes/* "$work"/logs/* "$work/.config" "$work/.local"
}

# Replaces the cluster with a new, healthy one of three nodes, whose names and IDs are 1, 2 and 3.
new_cluster() {
    destroy_cluster
    start_node 1
    join_node 2
    join_node 3
    wait_until_healthy 60
}

# node_rss_mib NAME: prints the node's anonymous resident memory (RssAnon) in MiB.
node_rss_mib() { awk '/RssAnon/ { print $2 / 1024 }' "/proc/${node_pid[$1]}/status"; }

# Prints the largest RssAnon of all nodes in whole MiB. Fails if one of them has exited.
largest_rss_mib() {
    local pid statuses=()
    for pid in "${node_pid[@]}"; do statuses+=("/proc/$pid/status"); done
    awk '/RssAnon/ { found++; if ($2 > most) most = $2 }
        END { print int(most / 1024); exit found != ARGC - 1 }' "${statuses[@]}"
}

# Prints the user and system time of all nodes, in clock ticks.
cpu_ticks() {
    local pid
    for pid in "${node_pid[@]}"; do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'
}

# create_empty_files DIRECTORY COUNT: creates a local directory with that many empty files.
create_empty_files() {
    mkdir "$1"
    (cd "$1" && seq -f 'a-file-with-a-longer-name-%.0f' "$2" | xargs touch)
}

# --- Measurements ---
#
# A figure is a named series of samples. Its name is used as a file name and must not contain `/`.

# calculate EXPRESSION: prints the value of a floating-point expression.
calculate() { awk "BEGIN { print $1 }"; }

now() { date +%s.%N; }

# seconds_since TIME: prints the seconds elapsed since a result of `now`.
seconds_since() { calculate "$(now) - $1"; }

# record FIGURE VALUE: adds a sample. An empty value, such as a missing JSON field, is an error.
record() {
    [[ -n $2 && $2 != null ]] || fail "no value for the figure '$1'"
    echo "$2" >>"$work/samples/$1"
}

# record_seconds FIGURE COMMAND...: runs the command and records its duration.
record_seconds() {
    local start
    start=$(now)
    "${@:2}"
    record "$1" "$(seconds_since "$start")"
}

# record_rate FIGURE AMOUNT COMMAND...: runs the command and records AMOUNT per second.
record_rate() {
    local start
    start=$(now)
    "${@:3}"
    record "$1" "$(calculate "$2 / ($(now) - $start)")"
}

# Prints the median (the lower one for an even count), minimum and maximum of each figure.
print_figures() {
    local file
    printf '%-72s %5s %12s %24s\n' figure runs median min-max
    for file in "$work"/samples/*; do
        sort -g "$file" | awk -v name="${file##*/}" '
            { value[NR] = $1 }
            END {
                range = sprintf("%.3f-%.3f", value[1], value[NR])
                printf "%-72s %5d %12.3f %24s\n", name, NR, value[int((NR + 1) / 2)], range
            }'
    done
}
