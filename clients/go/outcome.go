package waybill

import (
	"errors"
	"fmt"
	"reflect"
	"time"
)

// The server keeps less of an error, also from both ends.
const errorEndBytes = 2000

// ErrSnoozed matches the error of [Snooze], and that of [Gather] while children are unfinished. A
// hook can tell from it that an attempt has not failed.
var ErrSnoozed = errors.New("waybill: the job runs again later; return this error")

// StopReason says why a job must stop. It is the [context.Cause] of the job's context.
type StopReason string

// The reasons for a stop.
const (
	StopCancelled StopReason = "cancelled"
	StopTimeout   StopReason = "timeout"  // the job timeout or the stall timeout has passed
	StopLost      StopReason = "lost"     // the job may already run on another worker
	StopShutdown  StopReason = "shutdown" // the worker can no longer wait for the job
)

func (r StopReason) Error() string { return "waybill: the job must stop: " + string(r) }

// verdict is an error that chooses what happens to its job.
type verdict struct {
	cause error
	nack  report
}

func (v *verdict) Error() string { return v.cause.Error() }
func (v *verdict) Unwrap() error { return v.cause }

// Fail returns an error that fails the job without a retry.
func Fail(cause error) error {
	if cause == nil {
		cause = errors.New("the job has failed")
	}
	return &verdict{cause, report{Retry: new(false)}}
}

// RetryAfter returns an error that fails this attempt, and sets the delay before the next.
func RetryAfter(delay time.Duration, cause error) error {
	if cause == nil {
		cause = fmt.Errorf("the job has asked for a retry in %s", delay)
	}
	return &verdict{cause, report{DelayMs: new(max(millis(delay), 0))}}
}

// Snooze returns an error that runs the job again after the delay, without using an attempt.
func Snooze(delay time.Duration) error {
	return &verdict{ErrSnoozed, report{Count: new(false), DelayMs: new(max(millis(delay), 0))}}
}

// outcome ends an attempt.
type outcome struct {
	verb   string // ack or nack; with none, the end of the session releases the job
	fields report
	// Closes when the server has the job's output. It is nil without any.
	lastWords <-chan struct{}
}

func nack(fields report) outcome { return outcome{verb: "nack", fields: fields} }

func outcomeOfError(err error) (end outcome) {
	// The search calls the error's own methods. Unwrap panics for a nil *os.PathError, for example.
	defer func() {
		if recover() != nil {
			end = nack(report{Error: describe(err)})
		}
	}()
	var fields report
	if chosen, ok := errors.AsType[*verdict](err); ok {
		fields = chosen.nack
	} else if _, ok := errors.AsType[*JobFailedError](err); ok {
		fields.Retry = new(false)
	}
	if fields.Count == nil {
		fields.Error = describe(err)
	}
	return nack(fields)
}

func outcomeOfStop(reason StopReason) outcome {
	switch reason {
	case StopShutdown:
		return outcome{}
	case StopCancelled:
		return nack(report{})
	}
	return nack(report{Error: reason.Error()})
}

func describe(err error) string {
	// Unlike a call of Error, this survives a nil pointer in the interface.
	text := fmt.Sprintf("%+v", err)
	if value := reflect.ValueOf(err); value.Kind() == reflect.Pointer && value.IsNil() {
		text = fmt.Sprintf("the error is a nil %T; return a plain nil for a success", err)
	} else if text == "" {
		text = fmt.Sprintf("%T without a message", err)
	}
	if len(text) > 2*errorEndBytes {
		return text[:errorEndBytes] + " … " + text[len(text)-errorEndBytes:]
	}
	return text
}
