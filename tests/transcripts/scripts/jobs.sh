# Follows README.md, docs/http.md and docs/jobs.md
serve 7001 waybill standalone
waybill topic create words --queues 1
waybill group create shouters --results on --slots 1 --expire-after 2h
waybill group create slow --max-rate 30/m --paused --topics words
command waybill group list
http topics/words/messages '{"keys": ["web"], "body": "world", "properties": {"WAYBILL_CHECKPOINT": "7"}}'
http topics/words/groups/shouters/receive '{}' | tee received
http leases/$(field receiptHandle <received)/ack '{"result": "hello world"}'
http 'topics/words/groups/shouters/keys/web?waitMs=60000'
http topics/words/groups/shouters/keys/missing
waybill message send --topic words --key first --body hello
waybill message status --topic words --group slow --key first
waybill message cancel --topic words --group slow --all --dry-run
echo 'waybill job checkpoint 1 && waybill job progress 1/2 && waybill lease list --output json >leases && tr a-z A-Z' >job.sh
command waybill work --topic words --group shouters --result --max-jobs 1 -- sh job.sh
field holder <leases | grep -c "^$HOSTNAME@waybill-work@"
command waybill message status --topic words --group shouters --key first --wait --raw
waybill message send --topic words --key second --expire-after 10m --body hello
command waybill work --topic words --group shouters --max-jobs 1 -- waybill job fail 'out of paper'
waybill message status --topic words --group shouters --key second --wait
waybill job snooze 1m
waybill store version waybill-data
answering n "sh -c 'waybill topic purge words || exit'"
