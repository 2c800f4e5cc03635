package waybill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"
)

const (
	progressInterval = 250 * time.Millisecond
	// The server keeps less.
	progressBytesMax = 1024
)

// Job is one attempt of a job. Goroutines can share it. A Job that a test creates needs no server.
type Job struct {
	ID            string // the same in every attempt
	Function      string
	Attempt       int  // counts from 1
	IsLastAttempt bool // no retry follows a failure
	Tenant        string
	Metadata      map[string]string // what the sender and its hooks have attached
	Trace         map[string]string // the sender's traceparent and tracestate
	Tick          time.Time         // the planned time, if a schedule has sent the job

	// These are empty in a test's job.
	queue    *Queue
	delivery *delivery
	reporter *reporter
	stop     func(StopReason)

	// Checkpoints are stored one after another, so that a repeated one never replaces a newer one.
	saving     sync.Mutex
	checkpoint checkpoint

	output outputBuffer

	mu          sync.Mutex
	stopReason  StopReason
	progress    *progress // the newest that is not yet sent
	isReporting bool
	hasEnded    bool
	waits       waits
}

type jobKey struct{}

// runningJob returns the job to which a context belongs, or nil.
func runningJob(ctx context.Context) *Job {
	job, _ := ctx.Value(jobKey{}).(*Job)
	return job
}

func newJob(queue *Queue, received *delivery, reporter *reporter) *Job {
	job := &Job{
		ID:            received.MessageID,
		Function:      received.Tag,
		Attempt:       received.DeliveryAttempt,
		IsLastAttempt: received.LastAttempt,
		Metadata:      map[string]string{},
		Trace:         map[string]string{},
		queue:         queue,
		delivery:      received,
		reporter:      reporter,
		checkpoint:    readCheckpoint(received.Checkpoint),
	}
	if received.Traceparent != "" {
		job.Trace["traceparent"] = received.Traceparent
	}
	for key, value := range received.Properties {
		switch key {
		case "tenant":
			job.Tenant = value
		case "traceparent", "tracestate":
			job.Trace[key] = value
		case "waybill-tick":
			job.Tick, _ = time.Parse(time.RFC3339, value) // Any other text is no planned time.
		default:
			if name, ok := strings.CutPrefix(key, metadataPrefix); ok {
				job.Metadata[name] = value
			}
		}
	}
	return job
}

// Checkpoint decodes the last saved value, of this attempt or an earlier one, into the pointer
// target. Without a checkpoint, it leaves target as it is.
func (j *Job) Checkpoint(target any) error {
	j.saving.Lock()
	defer j.saving.Unlock()
	if err := decodeStored(j.checkpoint.value, target); err != nil {
		return fmt.Errorf("waybill: the checkpoint has another type: %w", err)
	}
	return nil
}

// Save stores a durable checkpoint of up to 8 KiB of JSON, through any outage. It then returns a
// [StopReason] if the job must stop. It takes no context, since a stopped job may still save.
func (j *Job) Save(value any) error {
	if err := j.metWait(); err != nil {
		return err
	}
	encoded, err := encodeExact(value)
	if err != nil {
		return fmt.Errorf("waybill: the checkpoint cannot be stored: %w", err)
	}
	j.saving.Lock()
	defer j.saving.Unlock()
	next := checkpoint{string(encoded), j.checkpoint.state}
	if j.delivery != nil {
		text, err := next.text()
		if err != nil {
			return err
		}
		reason, err := j.reporter.send(j.delivery, "extend", report{Checkpoint: text})
		if errors.Is(err, context.Canceled) {
			// The worker has ended, and with it the job's lease.
			return cmp.Or(j.stopped(), error(StopLost))
		}
		if err != nil {
			return err
		}
		if reason != "" {
			j.stop(reason)
			return cmp.Or(j.stopped(), error(reason))
		}
	}
	j.checkpoint = next
	return j.stopped()
}

// stopped returns the job's first StopReason, or nil.
func (j *Job) stopped() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.stopReason == "" {
		return nil
	}
	return j.stopReason
}

// Progress reports a fraction from 0 to 1, and a line that may be empty. It never waits or fails.
func (j *Job) Progress(fraction float64, text string) {
	newest := &progress{Text: text[:min(len(text), progressBytesMax)]}
	// JSON has no NaN, and a percentage would show the job as done.
	if fraction < 2 {
		newest.Fraction = new(min(max(fraction, 0), 1))
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.progress = newest
	if j.delivery != nil && !j.isReporting {
		j.isReporting = true
		go j.sendProgress()
	}
}

func (j *Job) sendProgress() {
	for newest := j.takeProgress(); newest != nil; newest = j.takeProgress() {
		// A newer report replaces one that fails.
		if reason, _ := j.reporter.try(j.delivery, "extend", report{Progress: newest}); reason != "" {
			j.stop(reason)
		}
		time.Sleep(progressInterval)
	}
}

func (j *Job) takeProgress() (newest *progress) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.hasEnded {
		newest = j.progress
	}
	j.progress = nil
	j.isReporting = newest != nil
	return newest
}
