#!/usr/bin/env bash
# Measures the extra memory of three nodes while the first receives many S3 uploads at once. Each
# upload is a single PUT. A node's figure is its highest RssAnon less that before the uploads.
#
# Usage: scripts/upload_memory.sh [UPLOADS] [MIB] [BINARY]
#
#   UPLOADS  number of concurrent uploads (default: 64)
#   MIB      size of each in MiB (default: 1024)
#   BINARY   the dfs binary (default: $DFS, else a build with the `dist` profile)
#
# To save disk space, all uploads have the same content, and the nodes store equal chunks once. Each
# upload has a user of its own, so every byte is still sent to all three nodes; only a user's own
# chunks are skipped. DISTINCT=1 gives each upload other content, and needs 4 times their total size.
#
# Needs jq, curl 7.75 or newer, and about 10 times MIB in $TMPDIR. Stops when less than 2 GiB is free.

. "$(dirname "$0")/lib.sh"

uploads=${1:-64}
mib=${2:-1024}
[[ $uploads =~ ^[1-9][0-9]*$ && $mib =~ ^[1-9][0-9]*$ ]] || usage_error
require jq
require curl
set_up dist "${3:-}"

readonly FREE_MIB_MIN=2048
declare -a keys=()
declare -A before=() peak=()

# s3 NUMBER PATH CURL-ARGUMENT...: sends a request to node 1 with the key of that upload.
s3() {
    curl --silent --show-error --fail --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 \
        --user "${keys[$1]}" --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
        "${@:3}" "http://$s3_address/$2"
}

# content_of NUMBER: prints the name of the local file that an upload sends.
content_of() { if [ -n "${DISTINCT:-}" ]; then echo "$work/content-$1"; else echo "$work/content"; fi; }

# Prints one line for each node, with its name and its RssAnon in whole MiB.
sample_memory() {
    awk '/RssAnon/ { print ++node, int($2 / 1024) }' \
        "/proc/${node_pid[1]}/status" "/proc/${node_pid[2]}/status" "/proc/${node_pid[3]}/status"
}

# upload NUMBER: adds its result to a file. Process ids are reused during a long run, so `wait` and
# `kill -0` cannot tell whether an upload has ended.
upload() {
    local result=ok
    s3 "$1" "bucket-$1/object" --upload-file "$(content_of "$1")" || result=failed
    echo "$result" >>"$work/results"
}

is_uploading() { [ "$(wc -l <"$work/results")" -lt "$uploads" ]; }

start_node 1 --s3 127.0.0.1:0
join_node 2
join_node 3
wait_until_healthy 60
s3_address=$(sed -n 's/^ready .* s3=\([^ ]*\).*/\1/p' "$work/nodes/1.out")

for number in $(seq "$uploads"); do
    "$dfs" user add "user$number" >/dev/null
    keys[number]=$("$dfs" --json key create --user "user$number" | jq -r '"\(.access_key):\(.secret_key)"')
    s3 "$number" "bucket-$number" --request PUT
    content=$(content_of "$number")
    [ -e "$content" ] || head -c "${mib}M" /dev/urandom >"$content"
done

while read -r node rss; do before[$node]=$rss peak[$node]=$rss; done < <(sample_memory)
start=$(now)
: >"$work/results"
for number in $(seq "$uploads"); do
    upload "$number" &
done
while is_uploading; do
    while read -r node rss; do
        if [ "$rss" -gt "${peak[$node]}" ]; then peak[$node]=$rss; fi
    done < <(sample_memory)
    free_mib=$(df --block-size=1M --output=avail "$work" | tail -n 1)
    [ "$free_mib" -ge "$FREE_MIB_MIN" ] || fail "less than $FREE_MIB_MIN MiB is free in $work"
    sleep 0.1
done
if grep --quiet failed "$work/results"; then fail "an upload has failed"; fi
record "all uploads together, MiB per second" "$(calculate "$uploads * $mib / $(seconds_since "$start")")"

for number in 1 "$uploads"; do
    s3 "$number" "bucket-$number/object" | cmp - "$(content_of "$number")" ||
        fail "upload $number was not stored as it was sent"
done
for node in 1 2 3; do
    record "node $node, extra MiB with $uploads uploads of $mib MiB to node 1" $((peak[$node] - before[$node]))
done
print_figures
