#!/usr/bin/env bash
# A tour of the HTTP API with curl. It works in a new directory, and removes that at the end.
#
#   API_URL=http://127.0.0.1:7481 API_KEY=ACCESS_KEY:SECRET_KEY examples/http/walkthrough.sh /tour
#
# docs/guide/use/http.md explains each step.
set -euo pipefail

dir=${1:?name a directory that does not exist yet, such as /tour}
: "${API_URL:?}" "${API_KEY:?}"

# api STATUS METHOD TARGET [CURL OPTION]...: sends a request and checks its status. The response is
# printed, and left in $body.
api() {
    local expected=$1 method=$2 target=$3 response status
    shift 3
    # The key goes through a pipe, which keeps it out of the list of processes.
    response=$(curl --silent --show-error --request "$method" --write-out '\n%{http_code}' \
        --header @<(echo "Authorization: Bearer $API_KEY") "$@" "$API_URL/v1/$target")
    body=${response%$'\n'*} status=${response##*$'\n'}
    printf '%s /v1/%s -> %s\n%s\n\n' "$method" "$target" "$status" "$body"
    [ "$status" = "$expected" ] || { echo "expected $expected" >&2; exit 1; }
}

# field NAME: prints a field of $body. A real script would use jq.
field() {
    sed -n "s/.*\"$1\":\"\{0,1\}\([^\",}]*\).*/\1/p" <<<"$body"
}

echo '# Make a directory, and note its revision for the watch below.'
api 201 PUT "dirs$dir"
api 200 GET "dirs$dir"
revision=$(field revision)

echo '# Write a file, and read all of it and a range.'
api 201 PUT "files$dir/note.txt" --data-binary 'hello, world'
etag=$(field etag)
api 200 GET "files$dir/note.txt"
api 206 GET "files$dir/note.txt" --range 0-4

echo '# Replacing it needs its ETag, and each ETag works once.'
api 428 PUT "files$dir/note.txt" --data-binary 'blind'
api 200 PUT "files$dir/note.txt" --data-binary 'second' --header "If-Match: \"$etag\""
api 412 PUT "files$dir/note.txt" --data-binary 'late' --header "If-Match: \"$etag\""

echo '# Bring back the first version.'
api 200 GET "versions$dir/note.txt"
api 200 POST "restore$dir/note.txt?version=1"

echo '# With an idempotency key, a repeated request gets the first result.'
key="tour-$$-$RANDOM"
for _ in 1 2; do
    api 200 POST rename --header "Idempotency-Key: $key" \
        --data "{\"from\": \"$dir/note.txt\", \"to\": \"$dir/greeting.txt\"}"
done

echo '# A lock keeps out every change that lacks its token.'
api 200 POST "locks$dir/greeting.txt?ttl=5m"
token=$(field token)
api 423 DELETE "files$dir/greeting.txt"
api 200 DELETE "files$dir/greeting.txt" --header "Lock-Token: $token"
api 200 DELETE "locks$dir/greeting.txt" --header "Lock-Token: $token"

echo '# The removed file is in the trash.'
api 200 GET "trash$dir"
api 200 POST "undelete$dir/greeting.txt"

echo '# Several changes at once: all or none.'
api 200 POST batch --data @- <<JSON
{"operations": [
  {"op": "mkdir", "path": "$dir/v2"},
  {"op": "put", "path": "$dir/v2/config", "data": "answer = 42"},
  {"op": "symlink", "path": "$dir/current", "target": "v2"}
]}
JSON

echo '# The first three changes since the listing, as server-sent events.'
api 200 GET "watch$dir?from=$revision&limit=3" --no-buffer

api 200 DELETE "dirs$dir?recursive=true&purge=true"
