package waybill

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"runtime"
	"strconv"
	"sync"
	"time"
)

const (
	// A worker has one receive in flight for this many slots, up to receivesMax.
	slotsPerReceive = 32
	receivesMax     = 8
	// A report to a broker that is down must not hold up the jobs of the others.
	reportWait    = time.Second
	earlyStopsMax = 4096
)

// slot is a job that counts towards the concurrency.
type slot struct {
	job     *Job
	cancel  context.CancelCauseFunc
	timers  []*time.Timer // from its first stop on
	isHung  bool          // it has ignored a stop, so no drain waits for it
	isStuck bool          // it has also outlasted the stop timeout, and may never return
}

// worker receives as many jobs as it can begin. work.go has its start and its end.
type worker struct {
	options  WorkOptions
	client   *Client
	queues   map[string]*Queue
	session  *session
	reporter *reporter
	// Each has a value once a broken stream is open again.
	reopenings map[*Queue]chan struct{}

	life      context.Context // ends before the session closes
	end       context.CancelFunc
	intake    context.Context // ends when the worker drains
	endIntake context.CancelFunc

	mu         sync.Mutex
	isReady    bool
	isPlanned  bool
	slots      map[*slot]struct{}
	hung       int
	receives   int                   // in flight
	reserved   int                   // the slots for which they and the acks ask
	kept       map[string]struct{}   // by receipt handle, the acks that keep a slot for the next job
	refusedAt  time.Time             // when a server last refused the next jobs of an ack
	unsettled  int                   // outcomes in flight
	settledAt  time.Time             // when the last one was answered
	lastAck    <-chan struct{}       // closes when it is answered
	earlyStops map[string]StopReason // by delivery, since a stop can overtake its job
	failure    error

	// The jobs that have ended, and whose outcomes are in flight.
	unconfirmed map[*delivery]struct{}
}

func (w *worker) logger() *slog.Logger {
	return w.client.logger().With("worker", w.session.terms.Session)
}

// plan acts on a change. It needs the lock.
func (w *worker) plan() {
	if w.intake.Err() != nil {
		if len(w.slots)+w.unsettled == w.hung {
			w.end()
		}
	} else if w.isReady && !w.isPlanned && w.hasRoom() {
		w.isPlanned = true
		go w.receive()
	}
}

func (w *worker) freeSlots() int {
	concurrency := w.options.Concurrency
	// Each slot may ask for its next job while one outcome is in flight.
	return concurrency - len(w.slots) - len(w.kept) - w.reserved - max(w.unsettled-concurrency, 0)
}

func (w *worker) hasRoom() bool {
	hasEnough := w.receives >= receivesMax || w.receives*slotsPerReceive >= w.options.Concurrency
	return !hasEnough && w.freeSlots() > 0
}

func (w *worker) receive() {
	// Short jobs that came in one response get the chance to free their slots together.
	runtime.Gosched()
	w.mu.Lock()
	w.isPlanned = false
	count, earlierAck := min(w.freeSlots(), w.session.receiveMax()), w.lastAck
	if count <= 0 || w.intake.Err() != nil {
		w.mu.Unlock()
		return
	}
	w.receives++
	w.reserved += count
	w.plan()
	w.mu.Unlock()

	// A drain lets the call end: the jobs of an aborted one could stay leased for hours.
	jobs, err := w.session.receive(w.life, count)
	if err != nil {
		w.fail(err)
		jobs = nil
	}
	if len(jobs) > 0 {
		// A new job may kill the process, and must not take a finished one with it.
		awaitReport(earlierAck)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.receives--
	w.fill(count, jobs)
}

// fill begins jobs in reserved slots, and frees the others. It needs the lock.
func (w *worker) fill(count int, jobs []*delivery) {
	w.reserved -= count
	for _, job := range jobs {
		w.begin(job)
	}
	w.plan()
}

func awaitReport(answered <-chan struct{}) {
	if answered == nil {
		return
	}
	select {
	case <-answered:
	case <-time.After(reportWait):
	}
}

// begin gives a job a slot and a goroutine. It needs the lock.
func (w *worker) begin(received *delivery) {
	queue := w.queues[received.Topic]
	if queue == nil || w.intake.Err() != nil {
		w.report(received, nack(report{Count: new(false), DelayMs: new(int64(0))}))
		return
	}
	job := newJob(queue, received, w.reporter)
	// The end of the worker is no cause for a job, which has got a StopReason by then.
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(w.life))
	own := &slot{job: job, cancel: cancel}
	job.stop = func(reason StopReason) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.stop(own, reason)
	}
	w.slots[own] = struct{}{}
	if reason, ok := w.earlyStops[received.Delivery]; ok {
		delete(w.earlyStops, received.Delivery)
		w.stop(own, reason)
	}
	go func() {
		var result []byte
		err := errGoexit
		defer func() {
			end := job.conclude(result, err)
			end.lastWords = job.output.finish()
			if end.verb == "" && end.lastWords != nil {
				<-end.lastWords
			}
			w.finish(own, end)
		}()
		result, err = job.execute(context.WithValue(ctx, jobKey{}, job))
	}()
}

var errGoexit = errors.New("the function has called runtime.Goexit")

func (w *worker) finish(own *slot, end outcome) {
	own.cancel(nil)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case end.verb == "ack" && end.lastWords == nil:
		w.unconfirmed[own.job.delivery] = struct{}{}
		w.keepSlot(own.job.delivery)
		w.lastAck = w.report(own.job.delivery, end)
	case end.verb != "":
		w.unconfirmed[own.job.delivery] = struct{}{}
		// The server should know of a failure before it chooses this worker's next job.
		answered := w.report(own.job.delivery, end)
		w.mu.Unlock()
		awaitReport(answered)
		w.mu.Lock()
	}
	delete(w.slots, own)
	for _, timer := range own.timers {
		timer.Stop()
	}
	if own.isHung {
		w.hung--
	}
	if own.isStuck {
		w.session.stuck.Add(-1)
	}
	w.plan()
}

// report sends an outcome, and closes the channel when that is answered. It needs the lock.
func (w *worker) report(job *delivery, end outcome) <-chan struct{} {
	answered := make(chan struct{})
	w.unsettled++
	go func() {
		// The server takes no text after a success.
		if end.lastWords != nil {
			<-end.lastWords
		}
		if err := w.reporter.settle(job, end); err != nil {
			w.fail(err)
		}
		close(answered)
		w.mu.Lock()
		defer w.mu.Unlock()
		w.unsettled--
		delete(w.unconfirmed, job)
		w.settledAt = time.Now()
		w.plan()
	}()
	return answered
}

// stopDelivery passes on a stop from the server. It needs the lock.
func (w *worker) stopDelivery(delivery string, reason StopReason) {
	for running := range w.slots {
		if running.job.delivery.Delivery == delivery {
			w.stop(running, reason)
			return
		}
	}
	// Most of these belong to jobs that have ended. The next stream repeats those that matter.
	if len(w.earlyStops) >= earlyStopsMax {
		clear(w.earlyStops)
	}
	w.earlyStops[delivery] = reason
}

// stop ends a job's context, and watches whether the job returns. It needs the lock.
func (w *worker) stop(own *slot, reason StopReason) {
	job := own.job
	job.mu.Lock()
	defer job.mu.Unlock()
	if job.stopReason != "" || job.hasEnded {
		return
	}
	job.stopReason = reason
	own.cancel(reason)
	stopTimeout := cmp.Or(w.options.StopTimeout, max(job.timeout(), cleanupTime))
	own.timers = []*time.Timer{
		time.AfterFunc(min(cleanupTime, stopTimeout), func() { w.onIgnoredStop(own, false) }),
		time.AfterFunc(stopTimeout, func() { w.onIgnoredStop(own, true) }),
	}
}

func (j *Job) timeout() time.Duration {
	limit := j.queue.jobTimeoutMs.Load()
	own, err := strconv.ParseInt(j.delivery.Properties["WAYBILL_JOB_TIMEOUT_MS"], 10, 64)
	if err == nil && own > 0 {
		limit = min(limit, own)
	}
	return time.Duration(limit) * time.Millisecond
}

func (w *worker) onIgnoredStop(own *slot, isStuck bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, isRunning := w.slots[own]; !isRunning || w.life.Err() != nil {
		return
	}
	const advice = "let each function return when its context ends"
	if !own.isHung {
		own.isHung = true
		w.hung++
		w.logger().Warn("waybill: a job ignores its stop, and keeps its slot; "+advice, "job", own.job.ID)
	}
	// The end of the session releases a job that is stopped for a shutdown.
	if isStuck && own.job.stopped() != StopShutdown {
		own.isStuck = true
		w.report(own.job.delivery, nack(report{Stuck: true, Error: "the function ignores its stop"}))
		if w.session.stuck.Add(1) >= int64(w.options.Concurrency) {
			go w.fail(errors.New("waybill: the worker has only stuck jobs; " + advice))
		}
	}
	w.plan()
}
