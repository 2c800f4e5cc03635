package waybill

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"
	"sync/atomic"
	"time"
)

// Run is a job that was sent. Its methods return [ErrJobNotFound] if the server does not have it.
type Run[Result any] struct {
	queue *Queue
	id    string
	end   *jobStatus // of a join's child, which its own queue may have dropped

	// These are set for a job that was sent in a transaction, and may still be on its way.
	sentAt     time.Time
	function   string
	hasArrived atomic.Bool
}

// Get returns the job with this id, without asking the server.
func (f *Function[Args, Result]) Get(id string) *Run[Result] {
	return &Run[Result]{queue: f.queue, id: id, sentAt: timeOfID(id)}
}

// ID returns the id with which [Function.Get] finds the job in any process.
func (r *Run[Result]) ID() string { return r.id }

// Result waits for the job's end, through outages. Unless the job has succeeded, the error is a
// [*JobFailedError]. If the context ends first, the job goes on.
func (r *Run[Result]) Result(ctx context.Context) (result Result, err error) {
	job := r.end
	if job == nil {
		if err := r.arrive(ctx, time.Time{}); err != nil {
			return result, err
		}
		if job, err = r.queue.awaitEnd(ctx, r.id); err != nil {
			return result, err
		}
	}
	switch {
	case job.State != StateSucceeded:
		return result, &JobFailedError{job.public()}
	case job.DetailsHidden:
		advice := "reading its result needs the permission for the queue's group"
		message := fmt.Sprintf("job %s has succeeded, but %s", r.id, advice)
		return result, &RejectedError{Code: "FORBIDDEN", Message: message}
	case job.EndedAt == 0:
		// A success has no time once its result is dropped.
		return result, jobNotFound(r.id)
	}
	if err := decodeStored(cmp.Or(job.Result, job.ResultBase64), &result); err != nil {
		return result, fmt.Errorf("waybill: the result of job %s has another type: %w", r.id, err)
	}
	return result, nil
}

// Status returns the job's current status.
func (r *Run[Result]) Status(ctx context.Context) (Status, error) {
	if r.end != nil {
		return r.end.public(), nil
	}
	client := r.queue.client
	if err := r.arrive(ctx, time.Now().Add(client.timeout())); err != nil {
		return Status{}, err
	}
	var job jobStatus
	err := client.repeat(ctx, func() error { return r.read(ctx, &job) })
	return job.public(), err
}

// Cancel cancels the job and its descendants. It returns false if the job had already ended.
func (r *Run[Result]) Cancel(ctx context.Context) (bool, error) {
	client := r.queue.client
	if err := r.arrive(ctx, time.Now().Add(client.timeout())); err != nil {
		return false, err
	}
	var before jobStatus
	err := client.call(ctx, post(r.queue.jobPath(r.id)+"/cancel", nil), &before)
	// The request has no field that could be invalid, so this code means that it is too late.
	if hasCode(err, "BAD_REQUEST") {
		return false, nil
	}
	return err == nil && before.State != StateCancelled, r.explain(err)
}

func (q *Queue) jobPath(id string) string { return q.groupPath() + "/jobs/" + url.PathEscape(id) }

func (r *Run[Result]) read(ctx context.Context, job *jobStatus) error {
	call := request{method: http.MethodGet, path: r.queue.jobPath(r.id)}
	return r.explain(r.queue.client.try(ctx, call, job))
}

func (r *Run[Result]) explain(err error) error {
	if isQueueMissing(err) || hasCode(err, "NOT_FOUND", "MESSAGE_NOT_FOUND") {
		return jobNotFound(r.id)
	}
	return err
}
