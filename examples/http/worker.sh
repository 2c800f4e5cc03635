#!/bin/sh
# A worker that polls. It extends the lease in the background, and finishes its job after SIGTERM.
set -eu
api=http://${ROCKETMQ_ENDPOINTS:-127.0.0.1:8081}/v1
lease='"invisibleMs": 30000'
field() { printf %s "$job" | jq -r ".messages[0] | $1"; }

greet() { # Your work.
    sleep "$(field '.properties.seconds // 0')" && printf 'hello %s' "$(field .body)"
}

post() { # Sets $response and $status. It fails if the call must be repeated.
    response=$(printf %s "$2" | curl -sS -m 15 -w ' %{http_code}' "$api/$1" -d @-) || response=' 503'
    status=${response##* } response=${response% *}
    case $status in
    200 | 409) ;; # 409 says that the job is cancelled, has timed out, or runs elsewhere.
    408 | 429 | 50[0234]) sleep 0.5 && false ;;
    *) echo "$response" >&2 && exit 1 ;;
    esac
}

draining='' started=$(date +%s) receives=0
trap draining=yes TERM
until [ "$draining" ]; do
    # With the same attemptId, a repeated call gets the job of a response that was lost.
    name=${WORKER_NAME:-$(uname -n)}
    post topics/greetings/groups/greeters/receive "{$lease, \"waitMs\": 5000,
        \"worker\": \"$name\", \"attemptId\": \"$name-$$-$started-$receives\"}" || continue
    job=$response receives=$((receives + 1))
    handle=$(field '.receiptHandle // empty')
    [ "$handle" ] || continue
    while sleep 5 && kill -0 $$; do
        until post "leases/$handle/extend" "{$lease}"; do kill -0 $$; done
    done &
    if result=$(greet); then
        verb=ack outcome=$(printf %s "$result" | jq -Rs '{result: .}')
    else
        verb=nack outcome="{\"error\": \"exit code $?\"}"
    fi
    until post "leases/$handle/$verb" "$outcome"; do :; done
    kill $!
done
