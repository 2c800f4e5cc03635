# Follows the manual's commands for topics and groups
serve 7001 waybill standalone
waybill topic create orders --type fifo --queues 16
waybill topic create orders
waybill topic create payments --dedup-window 10m --dedup-by key
waybill topic create progress --type lite --lite-expiration 60
waybill topic create renders --type priority --queues 4
waybill topic update orders --retention 12h
waybill topic update renders --unfinished keep
waybill topic describe renders
waybill topic describe missing
waybill topic create 'no name'
waybill topic list
command waybill topic list
waybill group create billing --retry-max-times 3 --consume-timeout-minutes 30
waybill group create followers --lite-parent progress --lite-model Exclusive --orderly
waybill group create renderers --max-leases 50 --max-rate 10 --slots 1 --fairness-key tenant
waybill group create reports --renew off --consume-timeout-minutes 60
waybill group update billing --renew on --invisible-duration 30s
waybill group update billing --retry-max-times 5 --retry-delays 10s,1m,5m
waybill group update billing --slots 4 --topics orders,payments
waybill group update renderers --fairness-weights acme:3,globex:2 --max-key-leases 20
waybill group update reports --renew-max-time 12h
waybill group update missing --slots 4
waybill group pause billing
waybill group list
waybill group resume billing
waybill group describe billing
waybill group delete reports
waybill topic delete payments
echo '{"subscriptionGroupTable": {"old": {"groupName": "old", "consumeTimeoutMinute": 30}}}' >subscriptionGroup.json
waybill import subscriptionGroup.json --dry-run
waybill import subscriptionGroup.json --cluster 127.0.0.1:10911
waybill import subscriptionGroup.json --resources waybill.yaml --broker-ref main
grep -v '^#' waybill.yaml
echo 'fileReservedTime: 48' >broker.yaml; waybill config check --broker-config broker.yaml
echo 'fileReservedTime: soon' >broker.yaml; waybill config check --broker-config broker.yaml
