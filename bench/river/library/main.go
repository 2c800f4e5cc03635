// Waybill's Go library under the load that the parent folder's program gives River.
//
//	WAYBILL_ENDPOINT=… library [-jobs 50000] [-workers 100]
//
// It sends a backlog, works it off, and prints both rates as one JSON object.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"log"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"waybill.dev/waybill"
)

const (
	// As many jobs as River inserts at once.
	senders = 4 * 128
	size    = 1024
)

var (
	jobs    = flag.Int64("jobs", 50_000, "size of the backlog")
	workers = flag.Int("workers", 100, "jobs that run at once")
)

type arguments struct{ Body string }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	flag.Parse()
	slog.SetLogLoggerLevel(slog.LevelWarn)
	ctx, stop := context.WithCancel(context.Background())
	queue := waybill.NewQueue("library", nil)
	var claimed, finished atomic.Int64
	measure := waybill.Define(queue, "bench", func(_ context.Context, _ *waybill.Job, args arguments) (int, error) {
		if finished.Add(1) == *jobs {
			stop()
		}
		return len(args.Body), nil
	})

	var sends sync.WaitGroup
	args := arguments{strings.Repeat("x", size)}
	began := time.Now()
	for range senders {
		sends.Go(func() {
			for claimed.Add(1) <= *jobs {
				must(measure.Send(ctx, args))
			}
		})
	}
	sends.Wait()
	rates := map[string]float64{"send": float64(*jobs) / time.Since(began).Seconds()}

	// Work returns once every result is committed.
	began = time.Now()
	must(0, waybill.Work(ctx, &waybill.WorkOptions{Concurrency: *workers}, queue))
	rates["receive-ack"] = float64(*jobs) / time.Since(began).Seconds()
	must(0, json.NewEncoder(os.Stdout).Encode(rates))
}
