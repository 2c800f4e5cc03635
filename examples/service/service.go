// Run: go run service.go, in a module that has the library.
// Send: run, err := film.Send(ctx, Film{Parts: 3}). Then run.Result(ctx), or run.Cancel(ctx).
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"waybill.dev/waybill"
)

type Clip struct {
	Steps int `json:"steps"`
}

type Film struct {
	Parts int `json:"parts"`
}

var clips = waybill.NewQueue("clips", &waybill.QueueOptions{Retries: new(3)})

var clip = waybill.Define(clips, "clip", func(ctx context.Context, job *waybill.Job, args Clip) (int, error) {
	step := 0
	err := job.Checkpoint(&step)
	for ; err == nil && step < args.Steps; step++ {
		log.Println("step", step)
		time.Sleep(100 * time.Millisecond)
		job.Progress(float64(step+1)/float64(args.Steps), "")
		err = job.Save(step + 1)
	}
	return step, err
})

var film = waybill.Define(clips, "film", func(ctx context.Context, job *waybill.Job, args Film) (sum int, err error) {
	calls := slices.Repeat([]waybill.Call[int]{clip.Call(Clip{Steps: 1})}, args.Parts)
	parts, err := waybill.Gather(ctx, job, "parts", calls)
	for _, steps := range parts {
		sum += steps
	}
	return sum, err
})

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	clip.Schedule("0 3 * * *", Clip{Steps: 1}, nil)
	if err := waybill.Work(ctx, nil, clips); err != nil {
		log.Fatal(err)
	}
}
