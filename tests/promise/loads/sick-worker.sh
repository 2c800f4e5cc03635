# since 0.4.0: a worker with jobs of 3 s gets on with a backlog beside one that fails every job
serve_load
waybill topic create jobs --queues 1
waybill group create workers --retry-delays 10m
job='touch busy; sleep "$(cat)"; echo >>ended'
command waybill work --topic jobs --group workers -- sh -c "$job" &
# The first job is longer, so that the failing worker surely finds the queue at a standstill.
waybill message send --topic jobs --body 12
eventually 'test -e busy'
for _ in $(seq 29); do echo 3; done | waybill message send --topic jobs --lines
command waybill work --topic jobs --group workers -- false &
timed 'has_lines ended 6'
