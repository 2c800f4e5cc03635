# since 0.2.0: docs/cli.md and the pages of the configuration keys
options
waybill-broker --help | option_names
waybill-sidecar --help | option_names
waybill-operator run --help | option_names
serve 7001 waybill standalone
curl -s 127.0.0.1:7001/config | sed -E 's/"popPollingSize": ?[0-9]+,//'
curl -s 127.0.0.1:7001/config | grep -oP '"popPollingSize": ?\K\d+'  # idle workers
waybill top --once
