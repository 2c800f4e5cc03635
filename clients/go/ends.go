package waybill

import (
	"context"
	"net/http"
	"slices"
	"time"
)

const (
	// A queue begins at most one poll in each pollPatience, so 250 are open at once at the most.
	pollWait     = 5 * time.Second
	pollPatience = 20 * time.Millisecond
	// The server looks up every id of a poll, so a large one is not repeated at each single end.
	lookupTime = 100 * time.Microsecond
)

// poll has a job that has ended, or else the pause before the next question.
type poll struct {
	job   *jobStatus
	pause time.Duration
}

// awaitEnd returns a job once it has ended. Goroutines that wait share their long polls.
func (q *Queue) awaitEnd(ctx context.Context, id string) (*jobStatus, error) {
	began := time.Now()
	for {
		var last poll
		err := q.client.persist(ctx, func() (err error) {
			last, err = q.ends.try(ctx, id, len(id))
			return err
		})
		if err != nil || last.job != nil {
			return last.job, err
		}
		if time.Since(began) >= pollWait && !q.hasExplained.Swap(true) {
			q.explainWait(ctx, id)
		}
		if !sleep(ctx, last.pause) {
			return nil, ctx.Err()
		}
	}
}

func (q *Queue) submitWaits(ids []string) ([]answer[poll], error) {
	distinct := slices.Compact(slices.Sorted(slices.Values(ids)))
	call := post(q.groupPath()+"/status", map[string]any{"ids": distinct, "waitMs": millis(pollWait)})
	call.wait = pollWait
	var response struct {
		Jobs    []*jobStatus
		Pending []string
	}
	if err := q.client.try(context.Background(), call, &response); err != nil && !isQueueMissing(err) {
		return nil, err
	}
	polls := map[string]poll{}
	for _, id := range response.Pending {
		polls[id] = poll{pause: time.Duration(len(response.Pending)) * lookupTime}
	}
	for _, job := range response.Jobs {
		polls[job.MessageID] = poll{job: job}
	}
	answers := make([]answer[poll], len(ids))
	for index, id := range ids {
		if found, ok := polls[id]; ok {
			answers[index].value = found
		} else {
			answers[index].err = jobNotFound(id)
		}
	}
	return answers, nil
}

// explainWait logs why a job waits. A misspelt name would otherwise be an endless silence.
func (q *Queue) explainWait(ctx context.Context, id string) {
	var job jobStatus
	if q.client.try(ctx, request{method: http.MethodGet, path: q.jobPath(id)}, &job) != nil {
		return
	}
	logger := q.client.logger().With("queue", q.name, "job", id)
	if job.State == StateRetrying && job.Error != "" {
		logger.Warn("waybill: a job waits for a retry", "error", job.Error)
	} else if job.Reason.Reason == "no_consumer" {
		logger.Warn("waybill: a queue has no worker; start one, or check the queue's name")
	}
}
