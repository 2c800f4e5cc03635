# since 0.3.0: a handler answers 502 for twelve jobs whose source is down, and then gets a good job
serve_load
waybill topic create jobs --queues 1
waybill group create workers --retry-delays 1h
"$PYTHON" "$LOADS/handler.py" 8080 &
eventually 'test -e listening'
{ for _ in $(seq 12); do echo 502; done; echo 200; } | waybill message send --topic jobs --lines
command waybill work --topic jobs --group workers --url http://127.0.0.1:8080/ &
timed 'test -e answered-200'
