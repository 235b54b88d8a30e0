#!/usr/bin/env bash
# Compares a bucket of 1,000,000 objects with one of 10,000, on three nodes: the time for a page of
# 1,000 keys from ListObjectsV2, and for `dfs mv` of the directory that holds all objects. Prints
# the median, minimum and maximum of each figure.
#
# Usage: scripts/bucket_figures.sh [ROUNDS] [BINARY] [LAYOUT...]
#
#   ROUNDS   number of renames of each directory; ten times as many pages (default: 20)
#   BINARY   the dfs binary (default or empty: $DFS, else a build with the `dist` profile)
#   LAYOUT   flat     all objects in one directory
#            nested   directories of 100 objects
#            (default: both)
#
# Each page starts at a random key. The objects are empty files that `dfs batch` creates. A rename
# is timed as a whole process, with its connection. SMALL=N and LARGE=N set the numbers of objects,
# at least 2,000, to try the script. Needs curl 7.75, jq and 2 GB in $TMPDIR.

. "$(dirname "$0")/lib.sh"

readonly PAGE_KEYS=1000
readonly BATCH_OBJECTS=5000 # With their directories, within the limit of `dfs batch`.

rounds=${1:-20}
declare -A objects=([small]=${SMALL:-10000} [large]=${LARGE:-1000000})
layouts=("${@:3}")
[ "${#layouts[@]}" -gt 0 ] || layouts=(flat nested)
for number in "$rounds" "${objects[@]}"; do
    [[ $number =~ ^[1-9][0-9]*$ ]] || usage_error
done
((objects[small] >= 2 * PAGE_KEYS && objects[large] >= 2 * PAGE_KEYS)) || usage_error
for layout in "${layouts[@]}"; do
    [[ $layout =~ ^(flat|nested)$ ]] || usage_error
done
require curl
require jq
set_up dist "${2:-}"
export DFS_S3=$node_host:0

# fill BUCKET: creates the bucket with its objects. Object 12345 is data/0000123-object-45 in the
# flat layout, and data/0000123/object-45 in the nested one.
fill() {
    local top=/s3/$1/data count=${objects[$1]} first
    "$dfs" mkdir -p "$top"
    for ((first = 0; first < count; first += BATCH_OBJECTS)); do
        awk -v top="$top" -v separator="$separator" -v first="$first" \
            -v end=$((first + BATCH_OBJECTS < count ? first + BATCH_OBJECTS : count)) 'BEGIN {
            for (n = first; n < end; n++) {
                group = sprintf("%s/%07d", top, n / 100)
                if (separator == "/" && n % 100 == 0)
                    printf "{\"op\":\"mkdir\",\"path\":\"%s\"}\n", group
                printf "{\"op\":\"put\",\"path\":\"%s%sobject-%02d\",\"data\":\"\"}\n",
                    group, separator, n % 100
            }
        }' | "$dfs" batch - >/dev/null
    done
}

# page_ms BUCKET: fetches a page that starts at a random key, and prints the milliseconds it took.
page_ms() {
    local number after seconds
    number=$(((RANDOM << 15 | RANDOM) % (${objects[$1]} - PAGE_KEYS)))
    printf -v after 'data/%07d%sobject-%02d' $((number / 100)) "$separator" $((number % 100))
    # Older versions of curl sign the query as it is, so it must be sorted and encoded.
    seconds=$(curl --silent --show-error --noproxy '*' --output "$work/page" \
        --write-out '%{time_total}' --aws-sigv4 aws:amz:us-east-1:s3 --user "$credentials" \
        --header 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
        "http://$s3_address/$1?encoding-type=url&list-type=2&start-after=${after//\//%2F}")
    grep -q "<KeyCount>$PAGE_KEYS</KeyCount>" "$work/page" ||
        fail "not a full page: $(head -c 500 "$work/page")"
    calculate "$seconds * 1000"
}

# rename_ms BUCKET FROM TO: renames a directory, and prints the milliseconds it took.
rename_ms() {
    local start
    start=$(now)
    "$dfs" mv "/s3/$1/$2" "/s3/$1/$3" >/dev/null || fail "cannot rename /s3/$1/$2"
    calculate "$(seconds_since "$start") * 1000"
}

# compare FIGURE FUNCTION [ARGUMENT...]: records the function's result for each bucket, and their
# ratio.
compare() {
    local small large
    small=$("$2" small "${@:3}")
    large=$("$2" large "${@:3}")
    record "$layout-$1-${objects[small]}-objects_ms" "$small"
    record "$layout-$1-${objects[large]}-objects_ms" "$large"
    record "$layout-$1-large_times-small" "$(calculate "$large / $small")"
}

for layout in "${layouts[@]}"; do
    echo "layout $layout" >&2
    case $layout in
        flat) separator=- ;;
        nested) separator=/ ;;
    esac
    new_cluster
    s3_address=$(sed -n 's/^ready .* s3=\([^ ]*\).*/\1/p' "$work/nodes/1.out")
    credentials=$("$dfs" --json key create | jq -r '"\(.access_key):\(.secret_key)"')
    fill small
    record_seconds "$layout-fill-large_seconds" fill large
    sync
    wait_until_healthy 120
    # The first request looks the access key up.
    page_ms small >/dev/null
    for _ in $(seq $((rounds * 10))); do compare page page_ms; done
    name=data
    for round in $(seq "$rounds"); do
        compare rename rename_ms "$name" "data-$round"
        name=data-$round
    done
    # A shard is split automatically at 1,000,000 entries, which may affect both figures.
    record "$layout-shards_count" "$("$dfs" --json shard ls | jq length)"
done
print_figures
