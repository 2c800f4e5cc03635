# since 0.4.0: a job queue has delayed, failing and snoozing jobs, and a limit for each tenant
serve_load
waybill queue create jobs --retry-delay 1s --tenant-concurrency-limit 3
for tenant in a b; do
    for _ in $(seq 6); do printf 'plain\nfails\nsnoozes\n'; done |
        waybill job send --queue jobs --lines --tenant $tenant
    waybill job send --queue jobs --body plain --tenant $tenant --delay 10s --priority 9
done
cat >job.sh <<'JOB'
kind=$(cat)
sleep 2
if [ "$kind" = snoozes ] && [ -z "$WAYBILL_CHECKPOINT" ]; then
    waybill job checkpoint rested && waybill job snooze 3s
elif [ "$kind" = fails ] && [ "$WAYBILL_ATTEMPT" = 1 ]; then
    exit 1
else
    echo >>ended
fi
JOB
for _ in 1 2; do command waybill work --queue jobs --concurrency 4 -- sh job.sh & done
timed 'has_lines ended 38'
