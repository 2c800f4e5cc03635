# since 0.4.0: a worker with jobs of 3 s gets on with a backlog beside one that fails every job
serve_load
waybill topic create jobs --queues 1
waybill group create workers --retry-delays 10m
command waybill work --topic jobs --group workers -- sh -c 'touch busy; sleep 3; echo >>ended' &
waybill message send --topic jobs --body first
eventually 'test -e busy'
command waybill work --topic jobs --group workers -- false &
seq 29 | waybill message send --topic jobs --lines
timed 'has_lines ended 9'
