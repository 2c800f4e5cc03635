# The functions of the scripts. They run in a network namespace, so the usual ports are theirs.
set -o pipefail

# Scripts read JSON. `command waybill` prints text.
waybill() { command waybill --output json "$@"; }

eventually() {
    local end=$((SECONDS + 60))
    until eval "$1" >/dev/null 2>&1; do
        ((SECONDS < end)) || return 1
        sleep 0.05
    done
}

# serve ADMIN_PORT PROGRAM…: starts a server, and waits until it is ready.
serve() {
    env "${@:2}" --admin-listen "127.0.0.1:$1" >>servers.log 2>&1 &
    eventually "curl -fs 127.0.0.1:$1/readyz"
}

stop() { kill -9 "$@" && { wait "$@" || true; }; }

# Prints the first text that a key has in the JSON of its input.
field() { grep -oP "\"$1\": ?\"\\K[^\"]*" | sed -n 1p; }

# Prints lines as the keys of a JSON object, to which a later release may add.
as_keys() { sort -u | sed 's/.*/"&": 1/' | paste -sd, | sed 's/.*/{&}/'; }

# Runs a line as `kubectl exec -it` does, and types an answer.
answering() { echo "$1" | SHELL=/bin/sh script -qec "exec $2" /dev/null >/dev/null; }

# http PATH [BODY]: prints the response and its status.
http() { curl -s -w '\n%{http_code}' "127.0.0.1:8081/v1/$1" ${2:+-d "$2"}; }

# Prints the options of a command and of those below it, as nested JSON objects.
options() {
    local help name
    help=$(command waybill "$@" --help) || return
    printf '{'
    for name in $(sed -nE '/^Commands:/,/^$/s/^  ([a-z][-a-z0-9]*).*/\1/p' <<<"$help"); do
        [ "$name" = help ] || printf '"%s": %s,' "$name" "$(options "$@" "$name")"
    done
    printf '"options": %s}' "$(option_names <<<"$help")"
}

option_names() { grep -oP '^  (-\w,|   ) \K--[-\w]+' | as_keys; }
