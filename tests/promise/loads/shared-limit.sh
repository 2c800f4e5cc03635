# since 0.2.0: two workers share a limit, over long and short jobs of two tenants and some retries
serve_load
waybill topic create jobs
waybill group create workers --max-leases 6 --fairness-key tenant --retry-delays 2s
for _ in $(seq 8); do echo 8 0; done | waybill message send --topic jobs --lines --property tenant=a
for _ in $(seq 12); do printf '1 0\n1 0\n1 1\n'; done |
    waybill message send --topic jobs --lines --property tenant=b
job='read seconds failures; sleep $seconds; [ $WAYBILL_ATTEMPT -gt $failures ] && echo >>ended'
for _ in 1 2; do command waybill work --topic jobs --group workers --concurrency 4 -- sh -c "$job" & done
timed 'has_lines ended 44'
