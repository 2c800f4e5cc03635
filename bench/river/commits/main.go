// Measures the time from a commit until a worker has its job, for bench/outbox.
//
//	commits -url postgres://… [-waybill HOST:PORT -queue NAME] [-rate 50] [-seconds 20]
//
// The application is the same for River with its defaults, and for Waybill's outbox. It prints the
// milliseconds of all jobs as a JSON array.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

// The calls of Waybill's worker that wait for jobs at once.
const polls = 4

var (
	url     = flag.String("url", "", "of the database, which has a table orders")
	waybill = flag.String("waybill", "", "its endpoint; by default River runs")
	queue   = flag.String("queue", "", "a new job queue of Waybill")
	rate    = flag.Float64("rate", 50, "commits a second, at random times")
	seconds = flag.Float64("seconds", 20, "of the load")
	ctx     = context.Background()
)

type arguments struct{ Number int }

func (arguments) Kind() string { return "latency" }

type sender func(pgx.Tx, arguments)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func startRiver(pool *pgxpool.Pool, work func(arguments)) sender {
	driver := riverpgxv5.New(pool)
	quiet := slog.New(slog.DiscardHandler)
	migrator := must(rivermigrate.New(driver, &rivermigrate.Config{Logger: quiet}))
	must(migrator.Migrate(ctx, rivermigrate.DirectionUp, nil))
	must(pool.Exec(ctx, "TRUNCATE river_job"))
	functions := river.NewWorkers()
	river.AddWorker(functions, river.WorkFunc(func(_ context.Context, job *river.Job[arguments]) error {
		work(job.Args)
		return nil
	}))
	client := must(river.NewClient(driver, &river.Config{
		Logger:  quiet,
		Queues:  map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 100}},
		Workers: functions,
	}))
	must(0, client.Start(ctx))
	return func(transaction pgx.Tx, job arguments) { must(client.InsertTx(ctx, transaction, job, nil)) }
}

func post(path, body string, answer any) {
	response := must(http.Post("http://"+*waybill+"/v1/"+path, "application/json", strings.NewReader(body)))
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		log.Fatalf("%s: %s", path, response.Status)
	}
	must(0, json.NewDecoder(response.Body).Decode(answer))
}

func startWaybill(work func(arguments)) sender {
	http.DefaultTransport.(*http.Transport).MaxIdleConnsPerHost = 100
	for range polls {
		go func() {
			for {
				var received struct {
					Messages []struct{ Body, ReceiptHandle string }
				}
				post(fmt.Sprintf("topics/%[1]s/groups/%[1]s/receive", *queue), `{"max": 32}`, &received)
				for _, message := range received.Messages {
					var job arguments
					must(0, json.Unmarshal([]byte(message.Body), &job))
					work(job)
					go post(fmt.Sprintf("leases/%s/ack", message.ReceiptHandle), "{}", new(any))
				}
			}
		}()
	}
	return func(transaction pgx.Tx, job arguments) {
		must(transaction.Exec(ctx, "select waybill.send($1, 'latency', $2)", *queue, job))
	}
}

func main() {
	flag.Parse()
	pool := must(pgxpool.New(ctx, *url))
	count := max(int(*rate**seconds), 1)
	origin := time.Now()
	commits := make([]atomic.Int64, count)
	latencies := make(chan time.Duration, count)
	work := func(job arguments) {
		latencies <- time.Since(origin) - time.Duration(commits[job.Number].Load())
	}
	var send sender
	if *waybill == "" {
		send = startRiver(pool, work)
	} else {
		send = startWaybill(work)
	}
	time.Sleep(time.Second)
	pauses := rand.New(rand.NewPCG(1, 1))
	for number := range count {
		time.Sleep(time.Duration(pauses.ExpFloat64() / *rate * float64(time.Second)))
		go func() {
			transaction := must(pool.Begin(ctx))
			must(transaction.Exec(ctx, "insert into orders (item) values ('tea')"))
			send(transaction, arguments{number})
			commits[number].Store(int64(time.Since(origin)))
			must(0, transaction.Commit(ctx))
		}()
	}
	milliseconds := make([]float64, count)
	for at := range milliseconds {
		milliseconds[at] = (<-latencies).Seconds() * 1000
	}
	must(0, json.NewEncoder(os.Stdout).Encode(milliseconds))
}
