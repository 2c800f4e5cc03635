package waybill

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"
)

const (
	// The time that a job has to return after a stop, before the worker no longer waits for it.
	cleanupTime   = 10 * time.Second
	stopBeforeEnd = 15 * time.Second
	firstListTime = time.Second
)

// WorkOptions are those of a worker.
type WorkOptions struct {
	// Concurrency is the number of jobs at once, by default WAYBILL_CONCURRENCY, or else 1.
	Concurrency int
	// DrainTimeout limits the time for finishing jobs after the worker's context has ended. They
	// then get StopShutdown. By default there is no limit.
	DrainTimeout time.Duration
	// StopTimeout is the time after which a job that ignores its stop counts as stuck. The default
	// is a further job timeout.
	StopTimeout time.Duration
}

// Work runs the jobs of these queues, which must have one client. The options may be nil.
//
// When the context ends, or the server announces that the worker's pod is deleted, Work finishes
// the running jobs and returns nil. The jobs' contexts have the values of this one, but do not end
// with it. Work waits through outages, and returns an error only if it cannot go on.
func Work(ctx context.Context, options *WorkOptions, queues ...*Queue) error {
	w, err := newWorker(ctx, orZero(options), queues)
	if err != nil {
		return err
	}
	defer w.end()
	defer context.AfterFunc(ctx, w.drain)()
	if ctx.Err() == nil && w.start() {
		var streams sync.WaitGroup
		streams.Go(func() { w.session.hold(w.life, w.hadJobsSince, w.onEvent, w.fail) })
		<-w.life.Done()
		streams.Wait()
		w.session.close()
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failure
}

func newWorker(ctx context.Context, options WorkOptions, queues []*Queue) (*worker, error) {
	if options.Concurrency == 0 {
		options.Concurrency = 1
		if text := os.Getenv("WAYBILL_CONCURRENCY"); text != "" {
			options.Concurrency, _ = strconv.Atoi(text) // Any other text gives 0.
		}
	}
	if options.Concurrency < 1 {
		return nil, errors.New("waybill: Concurrency or WAYBILL_CONCURRENCY must be 1 or more")
	}
	if len(queues) == 0 {
		return nil, errors.New("waybill: a worker needs a queue")
	}
	w := &worker{
		options:     options,
		client:      queues[0].client,
		queues:      map[string]*Queue{},
		reopenings:  map[*Queue]chan struct{}{},
		slots:       map[*slot]struct{}{},
		kept:        map[string]struct{}{},
		earlyStops:  map[string]StopReason{},
		unconfirmed: map[*delivery]struct{}{},
	}
	for _, queue := range queues {
		if queue.client != w.client || w.queues[queue.name] != nil {
			const format = "waybill: the queues of a worker need one client and distinct names; see %s"
			return nil, fmt.Errorf(format, queue.name)
		}
		w.queues[queue.name] = queue
		w.reopenings[queue] = make(chan struct{}, 1)
	}
	var err error
	if w.session, err = newSession(queues, options.Concurrency); err != nil {
		return nil, err
	}
	w.life, w.end = context.WithCancel(context.WithoutCancel(ctx))
	w.intake, w.endIntake = context.WithCancel(w.life)
	batchers := map[lane]*batcher[report, StopReason]{}
	w.reporter = &reporter{ctx: w.life, client: w.client, postAcks: w.postAcks, batchers: batchers}
	return w, nil
}

// start creates the queues and states their schedules. It returns false if the worker has ended.
func (w *worker) start() bool {
	err := w.client.persist(w.intake, func() error { return w.session.openQueues(w.intake) })
	if err != nil {
		if w.intake.Err() == nil {
			w.fail(err)
		}
		return false
	}
	tried := make(chan struct{}, len(w.queues))
	for _, queue := range w.queues {
		go func() {
			onTried := sync.OnceFunc(func() { tried <- struct{}{} })
			defer onTried()
			if err := w.keepSchedules(queue, onTried); err != nil {
				w.fail(err)
			}
		}()
	}
	// The first list cancels the waiting jobs of schedules that this code no longer has.
	limited, cancel := context.WithTimeout(w.intake, firstListTime)
	defer cancel()
	for range w.queues {
		select {
		case <-tried:
		case <-limited.Done():
		}
	}
	return w.intake.Err() == nil
}

func (w *worker) onEvent(next event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch next.name {
	case "ready":
		if !w.isReady {
			w.isReady = true
			for name := range w.queues {
				w.logger().Info("waybill: a worker works on a queue", "queue", name)
			}
			w.plan()
		}
	case "reopened":
		for _, reopening := range w.reopenings {
			select {
			case reopening <- struct{}{}:
			default:
			}
		}
	case "stop":
		w.stopDelivery(next.Delivery, next.Reason)
	case "drain":
		go w.drain()
	case "ending":
		w.after(time.Duration(next.InMs)*time.Millisecond-stopBeforeEnd, w.shutDown)
	}
}

// hadJobsSince says whether the server may have sent a ping since this time.
func (w *worker) hadJobsSince(since time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.slots)+w.unsettled > 0 || w.settledAt.After(since)
}

// after runs an action later, unless the worker ends first.
func (w *worker) after(delay time.Duration, action func()) {
	go func() {
		if sleep(w.life, delay) {
			action()
		}
	}()
}

// fail drains the worker, which then returns the first such error.
func (w *worker) fail(err error) {
	w.mu.Lock()
	if w.failure == nil && w.life.Err() == nil {
		w.failure = err
		w.logger().Error("waybill: a worker finishes its jobs and stops", "error", err)
	}
	w.mu.Unlock()
	w.drain()
}

// drain lets the worker finish its jobs, and begin no others.
func (w *worker) drain() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.intake.Err() == nil && w.options.DrainTimeout != 0 {
		w.after(w.options.DrainTimeout, w.shutDown)
	}
	w.endIntake()
	w.plan()
}

// shutDown stops the running jobs, which the end of the session then releases.
func (w *worker) shutDown() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.endIntake()
	for running := range w.slots {
		w.stop(running, StopShutdown)
	}
	w.after(cleanupTime, func() {
		w.logLeftJobs()
		w.end()
	})
	w.plan()
}

func (w *worker) logLeftJobs() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for own := range w.slots {
		// A job that has failed keeps its slot for a moment.
		if _, hasEnded := w.unconfirmed[own.job.delivery]; !hasEnded {
			w.logger().Warn("waybill: some jobs have not ended in time, and will run again")
			break
		}
	}
	const problem = "the server has not confirmed its outcome, so it may run again or fail"
	for job := range w.unconfirmed {
		w.logger().Warn("waybill: a job has ended, but "+problem, "job", job.MessageID)
	}
}
