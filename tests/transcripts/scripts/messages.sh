# Follows the manual's commands for messages, leases, dead letters and backups
serve 7001 waybill standalone; server=$!
for type in normal priority delay; do command waybill topic create $type --type $type --queues 1 >/dev/null; done
waybill group create billing --retry-max-times 0 --slots 4
waybill message send --topic normal --key order-4711 --tag paid --property tenant=acme --body hello | tee sent
seq 2 | waybill message send --topic normal --lines
waybill message send --topic normal --priority 3 --body scene-17
waybill message peek --topic normal
waybill message query --topic normal --key order-4711
waybill message receive --topic normal --group billing --max 1 --invisible 10m | tee received
waybill message describe --topic normal --id $(field messageId <sent)
waybill lease list --group billing
waybill lease extend --group billing --by 1m
waybill lease release --group billing --dry-run
waybill message ack --topic normal --group billing "$(field receiptHandle <received)"
waybill message cancel --topic normal --group billing --queue 0 --offset 1
env waybill work --topic normal --group billing -- sh -c 'echo $WAYBILL_TOPIC $WAYBILL_GROUP $WAYBILL_ATTEMPT $WAYBILL_PROPERTIES $(cat) >job; exit 1' &
eventually 'waybill message dead-letters --group billing | grep messageId' && stop $! && cat job
waybill group pause billing
waybill message dead-letters --group billing
waybill message dismiss --group billing --all --dry-run
waybill message redrive --group billing --all
waybill group reset --group billing --topic normal --to earliest --dry-run
waybill message send --topic delay --delay 1h --body later | tee sent
waybill message recall --topic delay $(field recallHandle <sent)
waybill message send --topic priority --priority 3 --body scene-17
waybill message tail --topic priority --max 1 | tee lines
waybill topic purge normal
waybill backup create --to backups --name first --keep 7
waybill backup list --from backups
waybill backup verify latest --from backups
waybill backup restore latest --from backups --store restored
waybill store check restored
waybill message send --topic normal --json-lines <lines
answering n 'waybill topic purge priority'
command waybill message peek --topic priority --raw
answering y 'waybill topic purge priority'
command waybill message peek --topic priority --raw
curl -s 127.0.0.1:7001/metrics | sed -n 's/^# TYPE //p' | as_keys
kill $server && wait $server
