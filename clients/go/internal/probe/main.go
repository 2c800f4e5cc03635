// The probe of the Go library. tests/conformance/contract/kit/README.md says what it does.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"

	"waybill.dev/waybill"
)

type fields map[string]any

type arguments struct {
	Steps []string        `json:"steps"`
	Value json.RawMessage `json:"value"`
	At    time.Time       `json:"at,omitzero"`
}

type checkpoint struct {
	Saved json.RawMessage `json:"saved"`
}

type function = waybill.Function[arguments, json.RawMessage]

func say(line fields) {
	text, err := json.Marshal(line)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(string(text))
}

func wait(ctx context.Context, job *waybill.Job) error {
	for {
		if _, err := os.Stat("open"); err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			say(fields{"event": "stopped", "id": job.ID, "reason": context.Cause(ctx)})
			return ctx.Err()
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func run(ctx context.Context, job *waybill.Job, script *function, args arguments) (any, error) {
	begin := fields{"event": "begin", "id": job.ID, "attempt": job.Attempt, "tenant": job.Tenant}
	begin["lastAttempt"], begin["metadata"] = job.IsLastAttempt, job.Metadata
	if !job.Tick.IsZero() {
		begin["tickMs"] = job.Tick.UnixMilli()
	}
	say(begin)
	var stored checkpoint
	if err := job.Checkpoint(&stored); err != nil || stored.Saved != nil {
		return stored.Saved, err
	}
	for _, step := range args.Steps {
		var err error
		switch step {
		case "save":
			err = job.Save(checkpoint{args.Value})
		case "progress":
			job.Progress(0.5, "half")
		case "write":
			var text string
			if err = json.Unmarshal(args.Value, &text); err == nil {
				_, err = fmt.Fprint(job, text)
			}
		case "wait":
			err = wait(ctx, job)
		case "error":
			err = errors.New("an error")
		case "crash":
			panic("a crash")
		case "fail":
			err = waybill.Fail(errors.New("a failure"))
		case "retry-after":
			err = waybill.RetryAfter(time.Hour, nil)
		case "snooze":
			err = waybill.Snooze(time.Hour)
		case "huge":
			return strings.Repeat("x", 5_000_000), nil
		case "time":
			return args.At.UnixMilli(), nil
		case "send":
			child, err := script.Send(ctx, arguments{Steps: []string{}, Value: args.Value})
			if err != nil {
				return nil, err
			}
			return child.ID(), nil
		case "gather":
			var parts []arguments
			if err := json.Unmarshal(args.Value, &parts); err != nil {
				return nil, err
			}
			var calls []waybill.Call[json.RawMessage]
			for _, part := range parts {
				calls = append(calls, script.Call(part))
			}
			return waybill.Gather(ctx, job, "parts", calls)
		case "gather-file":
			calls, err := callsInFile(script)
			if err != nil {
				return nil, err
			}
			return waybill.Gather(ctx, job, "parts", calls)
		case "gather-once":
			return gatherOnce(ctx, job, script)
		case "side-by-side":
			return sideBySide(ctx, job, script, args.Value)
		case "careless":
			return careless(ctx, job, script, args.Value)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", step, err)
		}
	}
	return args.Value, nil
}

func define(queue *waybill.Queue) *function {
	script := waybill.Declare[arguments, json.RawMessage](queue, "script")
	script.Handle(func(ctx context.Context, job *waybill.Job, args arguments) (json.RawMessage, error) {
		result, err := run(ctx, job, script, args)
		if err != nil {
			return nil, err
		}
		return json.Marshal(result)
	})
	return script
}

type request struct {
	arguments
	Do      string
	ID      string
	AtMs    int64
	Options struct {
		waybill.Options
		DelayMs int64
	}
}

func answer(ctx context.Context, script *function, asked request) (fields, error) {
	switch run := script.Get(asked.ID); asked.Do {
	case "result":
		value, err := run.Result(ctx)
		return fields{"value": value}, err
	case "status":
		status, err := run.Status(ctx)
		return fields{"state": status.State, "attempts": status.Attempts}, err
	case "output":
		parts := [][]any{}
		for part, err := range run.Output(ctx) {
			if err != nil {
				return nil, err
			}
			parts = append(parts, []any{part.Attempt, part.First, part.Gap, part.Text})
		}
		return fields{"parts": parts}, nil
	case "cancel":
		cancelled, err := run.Cancel(ctx)
		return fields{"cancelled": cancelled}, err
	}
	if asked.AtMs != 0 {
		asked.At = time.UnixMilli(asked.AtMs)
	}
	asked.Options.Delay = time.Duration(asked.Options.DelayMs) * time.Millisecond
	run, err := script.With(asked.Options.Options).Send(ctx, asked.arguments)
	if err != nil {
		return nil, err
	}
	return fields{"id": run.ID()}, nil
}

func explain(err error) fields {
	if rejected, ok := errors.AsType[*waybill.RejectedError](err); ok {
		return fields{"error": "rejected", "code": rejected.Code}
	}
	if failed, ok := errors.AsType[*waybill.JobFailedError](err); ok {
		return fields{"error": "failed", "state": failed.Status.State}
	}
	if errors.Is(err, waybill.ErrJobNotFound) {
		return fields{"error": "not-found"}
	}
	if errors.Is(err, waybill.ErrUnavailable) {
		return fields{"error": "unavailable"}
	}
	return fields{"error": "other", "message": err.Error()}
}

func call(name string) error {
	script := define(waybill.NewQueue(name, nil))
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var asked request
		if err := input.Decode(&asked); err != nil {
			return err
		}
		line, err := answer(context.Background(), script, asked)
		if err != nil {
			line = explain(err)
		}
		say(line)
	}
	return nil
}

func work(concurrency string, names []string) error {
	count, err := strconv.Atoi(concurrency)
	if err != nil {
		return err
	}
	limit, _ := strconv.Atoi(os.Getenv("PROBE_LIMIT")) // Without one, 0 states nothing.
	var queues []*waybill.Queue
	for index, name := range names {
		queues = append(queues, waybill.NewQueue(name, &waybill.QueueOptions{ConcurrencyLimit: limit}))
		script := define(queues[index])
		if cron := os.Getenv("PROBE_CRON"); cron != "" && index == 0 {
			script.Schedule(cron, arguments{Steps: []string{}, Value: []byte(`"tick"`)}, nil)
		}
	}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	return waybill.Work(ctx, &waybill.WorkOptions{Concurrency: count}, queues...)
}

func main() {
	var err error
	if os.Args[1] == "call" {
		err = call(os.Args[2])
	} else {
		err = work(os.Args[2], os.Args[3:])
	}
	if err != nil {
		log.Fatal(err)
	}
}
