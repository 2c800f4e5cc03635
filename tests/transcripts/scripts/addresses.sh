# Follows docs/contexts.md, with the broker and the sidecar of docs/tutorial.md
serve 7001 waybill-broker --store data --listen 127.0.0.1:10911 --host 127.0.0.1; broker=$!
serve 7002 waybill-sidecar --namesrv-addr 127.0.0.1:10911 --listen 127.0.0.1:8081; sidecar=$!
waybill topic create jobs --queues 1
waybill group create workers --slots 1
waybill message send --topic jobs --key report-17 --body 600
WAYBILL_CLUSTER=127.0.0.1:10911 waybill context show
waybill context create prod --cluster 127.0.0.1:10911
waybill context use prod
waybill context list
waybill context delete prod
waybill --context prod topic list
WAYBILL_ENDPOINT=127.0.0.1:8081 waybill topic list
waybill context create dev --endpoint localhost:8081
waybill --context dev group list
env waybill work --endpoint 127.0.0.1:8081 --topic jobs --group workers -- sh -c 'waybill message peek --topic jobs; echo $? >status' >/dev/null &
eventually 'test -s status' && stop $! && cat status
# A second cluster on the same host must not be taken for the first.
serve 7003 waybill-broker --store other --listen 127.0.0.1:20911 --host 127.0.0.1
serve 7004 waybill-sidecar --namesrv-addr 127.0.0.1:20911 --listen 127.0.0.1:9081; other=$!
waybill topic create jobs --queues 1 --broker 127.0.0.1:20911
WAYBILL_ENDPOINT=127.0.0.1:9081 waybill topic purge jobs --dry-run >/dev/null
WAYBILL_CLUSTER=127.0.0.1:20911 waybill message send --topic jobs --body x
# One cluster, whose sidecar or broker has another port.
stop $sidecar $other
serve 7002 waybill-sidecar --namesrv-addr 127.0.0.1:10911 --listen 127.0.0.1:9081
WAYBILL_ENDPOINT=127.0.0.1:9081 waybill topic list
stop $! $broker
serve 7002 waybill-sidecar --namesrv-addr 127.0.0.1:20911 --listen 127.0.0.1:8081
WAYBILL_CLUSTER=127.0.0.1:20911 waybill message send --topic jobs --body x
WAYBILL_CLUSTER=127.0.0.1:20911 waybill context show
waybill topic list
# A broker names its Proxy, as on Kubernetes, and the user reaches both through forwarded ports.
stop $!; echo 'clientEndpoint: main-proxy.invalid:8081' >named.yaml
serve 7001 waybill standalone --broker-config named.yaml
WAYBILL_ENDPOINT=127.0.0.1:8081 waybill topic list
