// River, a job queue in PostgreSQL, as a peer of bench/postgresql.
//
//	river -url postgres://… [-jobs 50000]
//
// It inserts a backlog in batches, works it off, and prints both rates as one JSON object.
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

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

const (
	senders = 4
	batch   = 128
	size    = 1024
)

var (
	url     = flag.String("url", "", "of the database")
	jobs    = flag.Int("jobs", 50_000, "size of the backlog")
	workers = flag.Int("workers", 2_000, "jobs that run at once")
	ctx     = context.Background()
)

type arguments struct{ Body string }

func (arguments) Kind() string { return "bench" }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	flag.Parse()
	if *url == "" {
		log.Fatal("-url is missing")
	}
	pool := must(pgxpool.New(ctx, *url))
	driver, quiet := riverpgxv5.New(pool), slog.New(slog.DiscardHandler)
	migrator := must(rivermigrate.New(driver, &rivermigrate.Config{Logger: quiet}))
	must(migrator.Migrate(ctx, rivermigrate.DirectionUp, nil))
	functions := river.NewWorkers()
	river.AddWorker(functions, river.WorkFunc(func(ctx context.Context, job *river.Job[arguments]) error {
		return river.RecordOutput(ctx, len(job.Args.Body))
	}))
	client := must(river.NewClient(driver, &river.Config{
		// With the default pauses, it would fetch only ten times a second.
		FetchCooldown:     river.FetchCooldownMin,
		FetchPollInterval: 5 * time.Millisecond,
		Logger:            quiet,
		Queues:            map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: *workers}},
		Workers:           functions,
	}))

	count := max(*jobs/batch, 1) * batch
	entries := make([]river.InsertManyParams, batch)
	for at := range entries {
		entries[at].Args = arguments{strings.Repeat("x", size)}
	}
	var claimed atomic.Int64
	var inserts sync.WaitGroup
	began := time.Now()
	for range senders {
		inserts.Go(func() {
			for claimed.Add(batch) <= int64(count) {
				must(client.InsertManyFast(ctx, entries))
			}
		})
	}
	inserts.Wait()
	rates := map[string]float64{"send": float64(count) / time.Since(began).Seconds()}

	// A table that is in use has statistics.
	must(pool.Exec(ctx, "ANALYZE river_job"))
	completed, _ := client.SubscribeConfig(&river.SubscribeConfig{
		ChanSize: count, Kinds: []river.EventKind{river.EventKindJobCompleted},
	})
	must(0, client.Start(ctx))
	began = time.Now()
	for range count {
		<-completed
	}
	rates["receive-ack"] = float64(count) / time.Since(began).Seconds()
	must(0, client.Stop(ctx))
	// Its vacuum would fall into the next measurement.
	must(pool.Exec(ctx, "TRUNCATE river_job"))
	must(0, json.NewEncoder(os.Stdout).Encode(rates))
}
