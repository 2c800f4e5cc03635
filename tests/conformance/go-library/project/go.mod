module waybill.dev/manual

go 1.26.0

require (
	github.com/jackc/pgx/v5 v5.11.0
	go.opentelemetry.io/otel v1.48.0
	go.opentelemetry.io/otel/sdk v1.48.0
	waybill.dev/waybill v0.0.0
)

replace waybill.dev/waybill => ../../../../clients/go
