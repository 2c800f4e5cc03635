# since 0.2.0: with renewal off, a push consumer of 20 threads runs 20 long jobs side by side
echo 'enableGrpcChannelReceiptHandleRenew: false' >sidecar.yaml
serve_load --sidecar-config sidecar.yaml
waybill topic create jobs
waybill group create workers
for _ in $(seq 20); do echo 25; done | waybill message send --topic jobs --lines
"$PYTHON" "$LOADS/push_consumer.py" 20 &
eventually 'test -s began'
timed 'has_lines ended 20'
