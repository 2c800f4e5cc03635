# Follows the commands of README.md, docs/queues.md, docs/jobs.md and docs/managing-jobs.md
serve 7001 waybill standalone
waybill queue create videos --retries 3 --job-timeout 2h
waybill queue create videos
waybill queue create invoices --ordered --stall-timeout 5m --keep-failed 2d --expire-after 1h
waybill queue create 'no name'
waybill queue update invoices --rate-limit 30/m --concurrency-limit 2 --max-unfinished 1
waybill queue update invoices --stall-timeout default --max-unfinished-bytes 500MB
waybill queue update videos --tenant-concurrency-limit 2 --tenant-rate-limit 100/s
waybill queue update missing --retries 15
waybill topic create plain --queues 1 >/dev/null; waybill queue create plain
waybill job send --queue invoices --message-group acme --body first
waybill job send --queue invoices --message-group acme --body refused
waybill job send --queue videos --tenant acme --unique-key intro --body s3://in/intro.mov
waybill job send --queue videos --tenant acme --unique-key intro --body s3://in/again.mov
waybill job send --queue videos --id order-17 --once --priority 9 --tag encode --body urgent
waybill job send --queue videos --id order-17 --once --body again
waybill job send --queue videos --id later --delay 1h --body later
waybill job send --queue videos --message-group acme --body unordered
waybill job status --queue videos --id order-17 --message
waybill job status --queue videos --id missing
waybill job status --queue videos --id later --wait --timeout 1s
waybill job list --queue videos
waybill job list --queue videos --state scheduled
waybill job list --queue videos --state waiting --tenant acme
waybill queue pause videos
waybill queue describe videos
waybill queue list
waybill queue resume videos
waybill job cancel --queue videos --key intro
waybill job status --queue videos --key intro --wait
command waybill work --queue videos --max-jobs 1 -- sh -c 'waybill job checkpoint 7 && waybill job snooze 1h 212/300 parts' >/dev/null
waybill job status --queue videos --id order-17
waybill job retry --queue videos --all
command waybill work --queue videos --max-jobs 1 -- sh -c 'echo $WAYBILL_ATTEMPT $WAYBILL_CHECKPOINT $WAYBILL_TAG >seen; waybill job retry-after 1h busy' >/dev/null; cat seen
waybill job list --queue videos --state retrying
waybill job retry --queue videos --id order-17
command waybill work --queue videos --max-jobs 1 -- waybill job fail 'TimeoutError: no source' >/dev/null
waybill job status --queue videos --id order-17 --wait
waybill job list --queue videos --state failed --error TimeoutError
waybill job redrive --queue videos --error TimeoutError
waybill job run --queue videos --id later
command waybill work --queue videos --result --max-jobs 2 -- sh -c 'waybill job progress 1/2; echo "hello $(cat)"' >/dev/null
command waybill job status --queue videos --id order-17 --wait --raw --timeout 1m
waybill job status --queue videos --id later --wait --timeout 1m
waybill job list --queue videos
command waybill work --queue videos --result --max-jobs 1 -- tr a-z A-Z >/dev/null &
command waybill job send --queue videos --body world --wait --timeout 1m
waybill queue delete videos --dry-run
waybill queue delete videos --yes
waybill queue describe videos
waybill queue create shop%live
WAYBILL_NAMESPACE=shop waybill queue delete live
WAYBILL_NAMESPACE=shop waybill queue create live
WAYBILL_NAMESPACE=shop waybill job send --queue live --body x
waybill job list --queue live
waybill job list --queue shop%live
