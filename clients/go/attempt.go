package waybill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
)

// execute runs the job's function inside its hooks. It returns the result as JSON, or an error.
func (j *Job) execute(ctx context.Context) (result []byte, err error) {
	q := j.queue
	q.mu.RLock()
	prepare, hooks := q.handlers[j.Function], q.jobHooks
	q.mu.RUnlock()
	if prepare == nil {
		return nil, j.leaveToOthers(fmt.Errorf("no function %q", j.Function))
	}
	if err := j.stopped(); err != nil {
		return nil, err
	}
	defer catchPanic(&err)
	run, invalid := prepare(j.delivery.Body)
	if errors.Is(invalid, errUnknownField) {
		return nil, j.leaveToOthers(invalid)
	}
	// The hooks hear of invalid arguments, and get a panic as an error.
	err = surround(ctx, hooks, j, func(ctx context.Context) (err error) {
		if invalid != nil {
			return invalid
		}
		defer catchPanic(&err)
		result, err = run(ctx, j)
		// A hook that holds a transaction must see the wait that the function has dropped.
		return cmp.Or(j.metWait(), err)
	})
	return result, err
}

func catchPanic(err *error) {
	if cause := recover(); cause != nil {
		*err = fmt.Errorf("panic: %v\n\n%s", cause, debug.Stack())
	}
}

// leaveToOthers returns a job that another worker of a rollout may know. The server decides how
// long it waits.
func (j *Job) leaveToOthers(lack error) error {
	cause := fmt.Errorf("a worker of %s has %w", j.queue.name, lack)
	j.queue.client.warnRarely("waybill: " + cause.Error() + ", and leaves the job to others")
	return &verdict{cause, report{Unknown: true}}
}

// conclude ends the attempt, and returns its outcome.
func (j *Job) conclude(result []byte, err error) outcome {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.hasEnded = true
	switch {
	case err == nil && !j.waits.isMet:
		// Also after a stop: the server decides whether a late success counts.
		return outcome{verb: "ack", fields: report{Result: string(result)}}
	case j.stopReason != "":
		return outcomeOfStop(j.stopReason)
	case j.waits.isMet:
		// A function that drops the error of Gather must not succeed without its children.
		names := j.waits.unfinished[:min(len(j.waits.unfinished), awaitedMax)]
		return nack(report{Count: new(false), Until: &until{names}})
	}
	return outcomeOfError(err)
}
