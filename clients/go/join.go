package waybill

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
)

// The size after which a request gets no further child.
const joinRequestBytes = 512 << 10

// Gather sends the calls once, as the job's children, and returns the result of each. The name
// tells the joins of one job apart.
//
// While a child is unfinished, the error is [ErrSnoozed]. Return it, and the job runs again from
// its top when all have ended. That run must pass the same calls, in any order. The first child
// that has not succeeded gives a [*JobFailedError].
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
	own := join[Result]{parent: job, name: name, queue: job.queue, calls: calls}
	if len(calls) > 0 {
		own.queue = calls[0].queue
	}
	return own.run(ctx)
}

// Child is an ended job of [GatherFunc], with the arguments of its call.
type Child[Args, Result any] struct {
	*Run[Result]
	Args Args
}

// GatherFunc is like [GatherSettled], for a list that changes from run to run. Only the run that
// begins the join calls makeCalls, which returns calls of the function.
func GatherFunc[Args, Result any](
	ctx context.Context, job *Job, name string,
	function *Function[Args, Result], makeCalls func() ([]Call[Result], error),
) ([]Child[Args, Result], error) {
	own := join[Result]{parent: job, name: name, queue: function.queue, makeCalls: makeCalls}
	runs, err := own.run(ctx)
	if err != nil {
		return nil, err
	}
	children := make([]Child[Args, Result], len(runs))
	for index, run := range runs {
		call, wanted := run.end.Message, function.template.Tag
		if call.Tag != wanted {
			const format = "child %s is a job of %q, not of %q; use a join for each function"
			return nil, Fail(fmt.Errorf(format, run.id, call.Tag, wanted))
		}
		children[index].Run = run
		if err := decodeStored(call.Body, &children[index].Args); err != nil {
			return nil, Fail(fmt.Errorf("the arguments of child %s have another type: %w", run.id, err))
		}
	}
	return children, nil
}

type joinRequest struct {
	Queue     string    `json:"queue,omitzero"`
	Count     int       `json:"count,omitzero"`
	First     int       `json:"first,omitzero"`
	Children  []message `json:"children,omitzero"`
	Calls     []message `json:"calls,omitzero"`
	WithCalls bool      `json:"withCalls,omitzero"`
	From      int       `json:"from,omitzero"`
}

type joinResponse struct {
	State    string
	Stored   int
	Children []*jobStatus
	Order    []int
	Next     int
	Obstacle string
}

// join talks to the server, which keeps the join, matches its calls and wakes their parent.
type join[Result any] struct {
	parent    *Job
	name      string
	queue     *Queue // of the children
	calls     []Call[Result]
	makeCalls func() ([]Call[Result], error) // in place of calls
	last      joinResponse
}

// run returns the children if all have ended. Otherwise it lets the parent wait for them.
func (j *join[Result]) run(ctx context.Context) (runs []*Run[Result], err error) {
	if j.parent.delivery == nil {
		return nil, errors.New("waybill: a join needs a server; use waybilltest.Start")
	}
	if err := j.parent.metWait(); err != nil {
		return nil, err
	}
	if err := cmp.Or(checkName(j.name), j.checkCalls()); err != nil {
		return nil, Fail(err)
	}
	if err := j.checkShape(); err != nil {
		return nil, Fail(err)
	}
	err = j.parent.awaitJoin(ctx, j.name, func() (hasEnded bool, err error) {
		if err = j.advance(ctx); err == nil {
			runs, err = j.children(ctx)
		}
		return j.last.State == "ended", err
	})
	if err != nil {
		return nil, err
	}
	return runs, nil
}

func (j *join[Result]) checkCalls() error {
	for _, call := range j.calls {
		if err := call.checkUnnamed(); err != nil {
			return err
		}
		isShared := call.queue != nil && call.queue.name == j.queue.name
		if !isShared || call.queue.client != j.parent.queue.client {
			return fmt.Errorf("the calls of the join %s need one queue, with the job's client", j.name)
		}
	}
	return nil
}

func (j *join[Result]) checkShape() error {
	if j.makeCalls != nil {
		// Calls that a function makes cannot be compared, so each function counts as others.
		return j.parent.nameJoin(j.name, j)
	}
	if len(j.calls) == 0 {
		return nil
	}
	hash := sha256.New()
	for _, call := range j.calls {
		fmt.Fprintln(hash, call.message.Tag, call.message.Body)
	}
	return j.parent.nameJoin(j.name, string(hash.Sum(nil)))
}

// advance begins the join unless it has begun, and goes on until it is waiting or has ended.
func (j *join[Result]) advance(ctx context.Context) error {
	err := j.ask(ctx, 0)
	if err == nil && j.last.State == "new" {
		err = j.begin(ctx)
	}
	for err == nil && (j.last.State == "sending" || j.last.State == "matching") {
		err = j.ask(ctx, j.last.Stored)
	}
	if j.last.Obstacle != "" {
		j.queue.client.warnRarely("waybill: a join is late, retrying", "error", j.last.Obstacle)
	}
	return err
}

// ask reads the join. It gives the calls from the index first, whose children the server finds.
func (j *join[Result]) ask(ctx context.Context, first int) error {
	if j.makeCalls != nil {
		return j.step(ctx, joinRequest{})
	}
	request := joinRequest{Queue: j.queue.name, Count: len(j.calls), First: first}
	request.Calls = j.batch(first, func(index int) message { return j.calls[index].message })
	return j.step(ctx, request)
}

// begin gives the server the children. It sends none before it has all.
func (j *join[Result]) begin(ctx context.Context) error {
	if j.makeCalls != nil {
		if err := j.takeMadeCalls(); err != nil {
			return err
		}
	}
	children := make([]message, len(j.calls))
	for index, call := range j.calls {
		record := func(_ context.Context, child message) error {
			children[index] = child
			return nil
		}
		if err := call.surround(ctx, record); err != nil {
			return err
		}
	}
	for first := 0; j.last.State == "new"; first = j.last.Stored {
		request := joinRequest{Queue: j.queue.name, Count: len(children), First: first}
		request.Children = j.batch(first, func(index int) message { return children[index] })
		if err := j.step(ctx, request); err != nil {
			return err
		}
	}
	return nil
}

func (j *join[Result]) takeMadeCalls() (err error) {
	j.parent.countMakers(1)
	defer j.parent.countMakers(-1)
	j.calls, err = j.makeCalls()
	if err := cmp.Or(j.parent.metWait(), err); err != nil {
		return err
	}
	if err := j.checkCalls(); err != nil {
		return Fail(err)
	}
	return nil
}

// batch returns the messages from the index first, as far as one request takes them.
func (j *join[Result]) batch(first int, at func(index int) message) []message {
	batch, size := []message{}, 0
	for index := first; index < min(len(j.calls), first+batchEntries); index++ {
		next := at(index)
		if size += next.size(); size > joinRequestBytes && len(batch) > 0 {
			break
		}
		batch = append(batch, next)
	}
	return batch
}

// children reads all pages, and returns the child of each call.
func (j *join[Result]) children(ctx context.Context) ([]*Run[Result], error) {
	ends, order := j.last.Children, j.last.Order
	for j.last.Next > 0 {
		if err := j.step(ctx, joinRequest{From: j.last.Next}); err != nil {
			return nil, err
		}
		ends = append(ends, j.last.Children...)
	}
	if j.last.State != "ended" {
		return nil, nil
	}
	runs := make([]*Run[Result], len(ends))
	for index, end := range ends {
		if order != nil {
			end = ends[order[index]]
		}
		runs[index] = &Run[Result]{queue: j.queue, id: end.MessageID, end: end}
	}
	return runs, nil
}

// step makes one call, through any outage.
func (j *join[Result]) step(ctx context.Context, body joinRequest) error {
	body.WithCalls = j.makeCalls != nil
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
