module waybill.dev/waybill

go 1.26
