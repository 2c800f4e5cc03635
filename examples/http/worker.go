// A worker that polls. A goroutine extends the lease, and the job is finished after SIGTERM.
package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand"
	"os"
	"os/signal"
	"syscall"
	"time"
)

const leaseMs = 30000

// greet is your work. The context ends when the job is cancelled, has timed out, or runs elsewhere.
func greet(ctx context.Context, job message) (string, error) {
	length, err := time.ParseDuration(cmp.Or(job.Properties["seconds"], "0") + "s")
	return "hello " + job.Body, cmp.Or(err, sleep(ctx, length))
}

func sleep(ctx context.Context, length time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(length):
	}
	return ctx.Err()
}

func run(job message) {
	lease := "leases/" + job.ReceiptHandle
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	go func() {
		for sleep(ctx, 5*time.Second) == nil {
			if call(ctx, "POST", lease+"/extend", fields{"invisibleMs": leaseMs}).status == 409 {
				stop()
			}
		}
	}()
	if result, err := greet(ctx, job); err != nil {
		call(context.Background(), "POST", lease+"/nack", fields{"error": err.Error()})
	} else {
		call(context.Background(), "POST", lease+"/ack", fields{"result": result})
	}
}

func main() {
	serving, release := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer release()
	name := cmp.Or(os.Getenv("WORKER_NAME"), must(os.Hostname()))
	wanted := fields{"worker": name, "invisibleMs": leaseMs, "waitMs": 5000}
	for serving.Err() == nil {
		// With the same attemptId, a repeated call gets the job of a response that was lost.
		wanted["attemptId"] = fmt.Sprint(rand.Uint64())
		got := call(serving, "POST", "topics/greetings/groups/greeters/receive", wanted)
		for _, job := range got.Messages {
			run(job)
		}
	}
}
