# Follows docs/cli.md and the pages of the configuration keys
options
waybill-broker --help | option_names
waybill-sidecar --help | option_names
waybill-operator run --help | option_names
serve 7001 waybill standalone
curl -s 127.0.0.1:7001/config
waybill top --once
