package waybill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// The least apiLevel of a server that has all the calls and fields in this library.
	apiLevel = 2
	// A queue that sets none has that of its sidecar, which is this by default.
	defaultJobTimeout = 3 * time.Hour
)

// QueueOptions has a queue's client and settings. An empty field leaves the default. A queue takes
// the settings of the first code that states any, and later differences are logged.
type QueueOptions struct {
	Client                 *Client       // by default one that reads the WAYBILL_ variables
	Ordered                bool          // jobs with one OrderKey run one at a time, in order
	Retries                *int          // the attempts after the first; by default 5
	RetryDelay             time.Duration // doubles with each retry; by default 5 s
	MaxRetryDelay          time.Duration // by default an hour
	RetryJitterPercent     *int          // each delay is shorter by up to this percentage
	JobTimeout             time.Duration // the longest time of an attempt; by default 3 hours
	StallTimeout           time.Duration // the longest time without progress or a checkpoint
	ExpireAfter            time.Duration // no attempt begins later than this after a job is due
	LateAfter              time.Duration // a job that waits longer raises an alert, and still runs
	KeepFailed             time.Duration // a failed job is dropped after this; by default never
	KeepResults            time.Duration // a result stays at least, however short space is
	ConcurrencyLimit       int           // the most running jobs, over all workers
	TenantConcurrencyLimit int           // the same for each tenant
	RateLimit              string        // at which jobs begin, such as "10/s", "30/m" or "100/h"
	TenantRateLimit        string        // the same for each tenant
	MaxUnfinished          int           // a broker with this many unfinished jobs refuses sends
	MaxUnfinishedBytes     int64         // the same for their size
}

// jobSettings are those that a job can have instead of its queue's.
type jobSettings struct {
	Retries            *int  `json:"retries,omitzero"`
	RetryDelayMs       int64 `json:"retryDelayMs,omitzero"`
	MaxRetryDelayMs    int64 `json:"maxRetryDelayMs,omitzero"`
	RetryJitterPercent *int  `json:"retryJitterPercent,omitzero"`
	JobTimeoutMs       int64 `json:"jobTimeoutMs,omitzero"`
	ExpireAfterMs      int64 `json:"expireAfterMs,omitzero"`
}

type queueSettings struct {
	jobSettings
	Ordered                bool   `json:"ordered,omitzero"`
	StallTimeoutMs         int64  `json:"stallTimeoutMs,omitzero"`
	LateAfterMs            int64  `json:"lateAfterMs,omitzero"`
	KeepFailedMs           int64  `json:"keepFailedMs,omitzero"`
	KeepResultsMs          int64  `json:"keepResultsMs,omitzero"`
	ConcurrencyLimit       int    `json:"concurrencyLimit,omitzero"`
	TenantConcurrencyLimit int    `json:"tenantConcurrencyLimit,omitzero"`
	RateLimit              string `json:"rateLimit,omitzero"`
	TenantRateLimit        string `json:"tenantRateLimit,omitzero"`
	MaxUnfinished          int    `json:"maxUnfinished,omitzero"`
	MaxUnfinishedBytes     int64  `json:"maxUnfinishedBytes,omitzero"`
}

// millis rounds up, because 0 would stand for the default.
func millis(duration time.Duration) int64 {
	if duration%time.Millisecond > 0 {
		return duration.Milliseconds() + 1
	}
	return duration.Milliseconds()
}

func (o QueueOptions) settings() queueSettings {
	return queueSettings{
		Retries:                o.Retries,
		RetryDelayMs:           millis(o.RetryDelay),
		MaxRetryDelayMs:        millis(o.MaxRetryDelay),
		RetryJitterPercent:     o.RetryJitterPercent,
		JobTimeoutMs:           millis(o.JobTimeout),
		ExpireAfterMs:          millis(o.ExpireAfter),
		Ordered:                o.Ordered,
		StallTimeoutMs:         millis(o.StallTimeout),
		LateAfterMs:            millis(o.LateAfter),
		KeepFailedMs:           millis(o.KeepFailed),
		KeepResultsMs:          millis(o.KeepResults),
		ConcurrencyLimit:       o.ConcurrencyLimit,
		TenantConcurrencyLimit: o.TenantConcurrencyLimit,
		RateLimit:              o.RateLimit,
		TenantRateLimit:        o.TenantRateLimit,
		MaxUnfinished:          o.MaxUnfinished,
		MaxUnfinishedBytes:     o.MaxUnfinishedBytes,
	}
}

// Queue is a job queue. Its first send or worker creates it on the server. Goroutines can share it.
type Queue struct {
	name     string
	client   *Client
	settings queueSettings
	sends    batcher[message, sent]
	ends     batcher[string, poll]

	openAt       atomic.Pointer[connection] // the server that is known to have the queue
	warnings     atomic.Pointer[[]string]   // of its last answer to the settings
	jobTimeoutMs atomic.Int64
	hasExplained atomic.Bool // a long wait for a result

	mu        sync.RWMutex
	handlers  map[string]handler
	schedules []declaredSchedule
	jobHooks  []hook[*Job]
	sendHooks []hook[*Send]
}

// NewQueue returns the queue of this name, which has letters, digits, _ and -. It does not call the
// server. The options may be nil.
func NewQueue(name string, options *QueueOptions) *Queue {
	stated := orZero(options)
	q := &Queue{name: name, client: cmp.Or(stated.Client, defaultClient)}
	q.settings = stated.settings()
	q.handlers = map[string]handler{}
	q.sends.submit, q.sends.patience = q.submitSends, batchPatience
	q.ends.submit, q.ends.patience = q.submitWaits, pollPatience
	return q
}

func (q *Queue) path() string      { return "/queues/" + url.PathEscape(q.name) }
func (q *Queue) topicPath() string { return "/topics/" + url.PathEscape(q.name) }
func (q *Queue) groupPath() string { return q.topicPath() + "/groups/" + url.PathEscape(q.name) }

// Pause lets no further job start, while sends and running jobs go on. The queue must exist. Like
// [Queue.Resume] and [Queue.Delete], it needs the permission MANAGE.
func (q *Queue) Pause(ctx context.Context) error { return q.manage(ctx, "pause", struct{}{}) }

// Resume lets jobs start again.
func (q *Queue) Resume(ctx context.Context) error { return q.manage(ctx, "resume", struct{}{}) }

// PauseTenant holds one tenant: none of its jobs starts, while those of the others do.
func (q *Queue) PauseTenant(ctx context.Context, tenant string) error {
	return q.manageTenant(ctx, "pause", tenant)
}

// ResumeTenant ends the hold of one tenant. It does not end a pause of the whole queue.
func (q *Queue) ResumeTenant(ctx context.Context, tenant string) error {
	return q.manageTenant(ctx, "resume", tenant)
}

func (q *Queue) manageTenant(ctx context.Context, verb, tenant string) error {
	if !isText(tenant) {
		return fmt.Errorf("waybill: invalid tenant: %w", errInvalidText)
	}
	return q.manage(ctx, verb, map[string]string{"tenant": tenant})
}

func (q *Queue) manage(ctx context.Context, verb string, body any) error {
	call := request{method: http.MethodPost, path: q.path() + "/" + verb, body: body}
	return q.client.call(ctx, call, nil)
}

// Delete deletes the queue with all its jobs and results, if it exists. Stop its workers and
// senders first, because their next call creates it again.
func (q *Queue) Delete(ctx context.Context) error {
	err := q.client.call(ctx, request{method: http.MethodDelete, path: q.path()}, nil)
	// The repeat of a call whose response was lost finds no queue.
	if err != nil && !hasCode(err, "QUEUE_NOT_FOUND") {
		return err
	}
	q.openAt.Store(nil)
	return nil
}

// open makes one try to create the queue, unless it is known to exist.
func (q *Queue) open(ctx context.Context) error {
	connection, err := q.client.connection()
	if err != nil || q.openAt.Load() == connection {
		return err
	}
	return q.put(ctx, connection)
}

// restate makes one try to state the settings again. It returns false in an outage.
func (q *Queue) restate(ctx context.Context) bool {
	connection, err := q.client.connection()
	if err == nil {
		err = q.put(ctx, connection)
	}
	if errors.Is(err, ErrUnavailable) || ctx.Err() != nil {
		return false
	}
	if err != nil {
		q.client.logger().Warn("waybill: cannot state the settings again", "queue", q.name, "error", err)
	}
	return true
}

func (q *Queue) put(ctx context.Context, connection *connection) error {
	var description struct {
		APILevel int
		Settings struct{ JobTimeoutMs int64 }
		Warnings []string
	}
	call := request{method: http.MethodPut, path: q.path(), body: q.settings}
	if err := connection.try(ctx, call, &description); err != nil {
		return err
	}
	if description.APILevel < apiLevel {
		return serverTooOld()
	}
	logged := orZero(q.warnings.Swap(&description.Warnings))
	isLogged := func(warning string) bool { return slices.Contains(logged, warning) }
	q.client.passOn(slices.DeleteFunc(slices.Clone(description.Warnings), isLogged))
	q.jobTimeoutMs.Store(cmp.Or(description.Settings.JobTimeoutMs, millis(defaultJobTimeout)))
	q.openAt.Store(connection)
	return nil
}

// try makes one try of a call that needs the queue.
func (q *Queue) try(ctx context.Context, call request, out any) error {
	if err := q.open(ctx); err != nil {
		return err
	}
	return q.reopenAfter(q.client.try(ctx, call, out))
}

// reopenAfter lets the next try create a queue that was deleted.
func (q *Queue) reopenAfter(err error) error {
	if !isQueueMissing(err) {
		return err
	}
	q.openAt.Store(nil)
	return &outage{cause: err, hadNoEffect: true}
}
