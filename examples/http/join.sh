#!/bin/sh
# Counts words with a join: a parent has one child for each line. It needs curl and jq.
set -eu
api=http://${WAYBILL_ENDPOINT:-127.0.0.1:8081}/v1
jobs=topics/words/groups/words
post() { curl -sS --fail-with-body "$api/$1" -d "$2"; }
field() { printf %s "$1" | jq -r "$2"; }

total() {
    children=$(field "$job" '{children: [.body | split("\n")[] | {tag: "count", body: .}]}')
    join=$(post "$lease/joins/lines" "$children")
    if [ "$(field "$join" .state)" = ended ]; then
        post "$lease/ack" "$(field "$join" '{result: [.children[].result | tonumber] | add}')"
    else # The job comes again when its children have ended.
        post "$lease/nack" '{"until": {"children": ["lines"]}}'
    fi
}

count() { post "$lease/ack" "$(field "$job" '{result: .body | split(" ") | length}')"; }

curl -sS --fail-with-body -X PUT "$api/queues/words" >/dev/null
id=$(field "$(post topics/words/messages '{"tag": "total", "body": "one two\nthree"}')" .messageId)

until result=$(curl -sS "$api/$jobs/jobs/$id" | jq -e -r .result); do
    job=$(field "$(post "$jobs/receive" '{}')" '.messages[0] // empty')
    [ "$job" ] || continue
    lease=leases/$(field "$job" .receiptHandle)
    if [ "$(field "$job" .tag)" = total ]; then total; else count; fi >/dev/null
done
echo "$result"
