# since 0.2.0: the only free worker reaches a good job behind 14 bad ones, beside a busy worker
serve_load
waybill topic create jobs --queues 1
waybill group create workers --retry-delays 1h
job='case $(cat) in long) touch busy; exec sleep 600 ;; bad) exit 1 ;; good) touch ended ;; esac'
command waybill work --topic jobs --group workers -- sh -c "$job" &
waybill message send --topic jobs --body long
eventually 'test -e busy'
{ for _ in $(seq 14); do echo bad; done; echo good; } | waybill message send --topic jobs --lines
command waybill work --topic jobs --group workers -- sh -c "$job" &
timed 'test -e ended'
