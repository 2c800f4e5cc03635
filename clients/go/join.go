package waybill

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
)

// The size after which a request gets no further child.
const joinRequestBytes = 512 << 10

type digest [sha256.Size]byte

// Gather sends the calls once, as the job's children, and returns their results in order. The name
// tells the joins of one job apart.
//
// While a child is unfinished, the error is [ErrSnoozed]. Return it, and the job runs again from
// its top when all have ended. The first child that has not succeeded gives a [*JobFailedError].
func Gather[Result any](
	ctx context.Context, job *Job, name string, calls []Call[Result],
) ([]Result, error) {
	runs, err := GatherSettled(ctx, job, name, calls)
	if err != nil {
		return nil, err
	}
	results := make([]Result, len(runs))
	for index, run := range runs {
		if results[index], err = run.Result(ctx); err != nil {
			return nil, err
		}
	}
	return results, nil
}

// GatherSettled is like [Gather], but returns each child's ended run, also if that has failed.
func GatherSettled[Result any](
	ctx context.Context, job *Job, name string, calls []Call[Result],
) ([]*Run[Result], error) {
	if job.delivery == nil {
		return nil, errors.New("waybill: a join needs a server; use waybilltest.Start")
	}
	own := join{parent: job, name: name, queue: job.queue}
	if len(calls) > 0 {
		own.queue = calls[0].queue
	}
	if err := checkCalls(&own, calls); err != nil {
		return nil, Fail(err)
	}
	if err := own.step(ctx, joinRequest{}); err != nil {
		return nil, err
	}
	if own.last.State == "new" {
		children := make([]message, len(calls))
		for index, call := range calls {
			record := func(_ context.Context, child message) error {
				children[index] = child
				return nil
			}
			if err := call.surround(ctx, record); err != nil {
				return nil, err
			}
		}
		if err := own.store(ctx, children); err != nil {
			return nil, err
		}
	}
	ends, err := own.ends(ctx)
	if err != nil {
		return nil, err
	}
	runs := make([]*Run[Result], len(ends))
	for index, end := range ends {
		runs[index] = &Run[Result]{queue: own.queue, id: end.MessageID, end: end}
	}
	return runs, nil
}

func checkCalls[Result any](own *join, calls []Call[Result]) error {
	if err := checkName(own.name); err != nil || len(calls) == 0 {
		return err
	}
	hash := sha256.New()
	for _, call := range calls {
		if err := call.checkUnnamed(); err != nil {
			return err
		}
		isShared := call.queue != nil && call.queue.name == own.queue.name
		if !isShared || call.queue.client != own.parent.queue.client {
			return fmt.Errorf("the calls of the join %s need one queue, with the job's client", own.name)
		}
		fmt.Fprintln(hash, call.message.Tag, call.message.Body)
	}
	job, shape := own.parent, digest(hash.Sum(nil))
	job.mu.Lock()
	defer job.mu.Unlock()
	if earlier, ok := job.joins[own.name]; ok && earlier != shape {
		return fmt.Errorf("two joins with different calls are named %s; rename one", own.name)
	}
	if job.joins == nil {
		job.joins = map[string]digest{}
	}
	job.joins[own.name] = shape
	return nil
}

type joinRequest struct {
	Queue    string    `json:"queue,omitzero"`
	Count    int       `json:"count,omitzero"`
	First    int       `json:"first,omitzero"`
	Children []message `json:"children,omitzero"`
	From     int       `json:"from,omitzero"`
}

type joinResponse struct {
	State    string
	Stored   int
	Children []*jobStatus
	Next     int
	Obstacle string
}

// join talks to the server, which keeps the join, sends the children and wakes their parent.
type join struct {
	parent *Job
	name   string
	queue  *Queue // of the children
	last   joinResponse
}

// store gives the server the children. It sends none before it has all.
func (j *join) store(ctx context.Context, children []message) error {
	for first := 0; j.last.State == "new"; first = j.last.Stored {
		rest := children[min(first, len(children)):]
		count, size := 0, 0
		for count < min(len(rest), batchEntries) {
			size += rest[count].size()
			if size > joinRequestBytes && count > 0 {
				break
			}
			count++
		}
		part := joinRequest{Queue: j.queue.name, Count: len(children), First: first}
		part.Children = rest[:count]
		if err := j.step(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

// ends returns the children if all have ended. Otherwise it lets the parent wait for them.
func (j *join) ends(ctx context.Context) ([]*jobStatus, error) {
	for j.last.State == "sending" {
		if err := j.step(ctx, joinRequest{}); err != nil {
			return nil, err
		}
	}
	children := j.last.Children
	for j.last.Next > 0 {
		if err := j.step(ctx, joinRequest{From: j.last.Next}); err != nil {
			return nil, err
		}
		children = append(children, j.last.Children...)
	}
	if j.last.State == "ended" {
		return children, nil
	}
	if j.last.Obstacle != "" {
		j.queue.client.warnRarely("waybill: a join is late, retrying", "error", j.last.Obstacle)
	}
	j.parent.mu.Lock()
	defer j.parent.mu.Unlock()
	if !slices.Contains(j.parent.awaited, j.name) {
		j.parent.awaited = append(j.parent.awaited, j.name)
	}
	return nil, Snooze(0)
}

// step makes one call, through any outage.
func (j *join) step(ctx context.Context, body joinRequest) error {
	call := post("/leases/"+j.parent.delivery.ReceiptHandle+"/joins/"+j.name, body)
	err := j.queue.client.persist(ctx, func() error {
		j.last = joinResponse{}
		return j.queue.try(ctx, call, &j.last)
	})
	switch {
	case hasCode(err, "JOIN_FAILED"):
		return Fail(err)
	case hasCode(err, "INVALID_RECEIPT_HANDLE"):
		j.parent.stop(reasonOf(err))
		return reasonOf(err)
	}
	return err
}
