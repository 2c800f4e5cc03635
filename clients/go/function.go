package waybill

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"time"
)

var namePattern = regexp.MustCompile(`^[\w.:-]{1,64}$`)

// checkName checks the name of a function or a join.
func checkName(name string) error {
	if namePattern.MatchString(name) && !strings.HasPrefix(name, "waybill.") {
		return nil
	}
	advice := `use 1 to 64 letters, digits or any of _-.: and no prefix "waybill."`
	return fmt.Errorf("waybill: invalid name %q; %s", name, advice)
}

// Options are those of a job. An empty field leaves the earlier value, or the queue's.
type Options struct {
	Priority           *int              // from 0 to 9, by default 5; higher ones go first
	OrderKey           string            // in an ordered queue, its jobs run one at a time
	Tenant             string            // tenants get fair shares of the workers
	Delay              time.Duration     // until the job is due, up to a year
	RunAt              time.Time         // at which it is due, instead
	ExpireAfter        time.Duration     // no attempt begins later than this after it is due
	ExpireAt           time.Time         // after which no attempt begins, instead
	ID                 string            // while the server has a job with it, a send returns that
	UniqueKey          string            // while a job with it is unfinished, a send returns that
	UniqueUntilStarted bool              // the unique key is free as soon as the job has begun
	Retries            *int              // as in QueueOptions
	RetryDelay         time.Duration     // as in QueueOptions
	MaxRetryDelay      time.Duration     // as in QueueOptions
	RetryJitterPercent *int              // as in QueueOptions
	JobTimeout         time.Duration     // at most the queue's
	Metadata           map[string]string // for Job.Metadata; it adds to earlier entries
}

// Function is a kind of job in a queue. Args must encode as a JSON object. Goroutines can share it.
type Function[Args, Result any] struct {
	queue    *Queue
	template message
	metadata map[string]string
}

// Declare returns a function that can be sent, and to which Handle can add code. It panics unless
// the name has 1 to 64 letters, digits or any of _-.: and lacks the prefix "waybill.".
func Declare[Args, Result any](queue *Queue, name string) *Function[Args, Result] {
	if err := checkName(name); err != nil {
		panic(err)
	}
	return &Function[Args, Result]{queue: queue, template: message{Tag: name}}
}

// Define is [Declare] and then [Function.Handle].
func Define[Args, Result any](
	queue *Queue, name string, run func(context.Context, *Job, Args) (Result, error),
) *Function[Args, Result] {
	function := Declare[Args, Result](queue, name)
	function.Handle(run)
	return function
}

// The server would refuse a larger result only after a hook has committed the job's work.
const resultBytesMax = 4 << 20

// handler decodes a job's arguments, and returns the code that yields its result as JSON.
type handler func(body string) (func(context.Context, *Job) ([]byte, error), error)

// errUnknownField marks arguments that only newer code can take whole.
var errUnknownField = errors.New("no function that knows all arguments")

// Handle gives the queue's workers the function's code. It panics if the name has code already.
func (f *Function[Args, Result]) Handle(run func(context.Context, *Job, Args) (Result, error)) {
	q, name := f.queue, f.template.Tag
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.handlers[name] != nil {
		panic(fmt.Sprintf("waybill: queue %s has two functions named %s; rename one", q.name, name))
	}
	q.handlers[name] = func(body string) (func(context.Context, *Job) ([]byte, error), error) {
		args, err := decodeArguments[Args](body)
		return func(ctx context.Context, job *Job) ([]byte, error) {
			result, err := run(ctx, job, args)
			if err != nil {
				return nil, err
			}
			text, err := encodeExact(result)
			if len(text) > resultBytesMax {
				err = errors.New("it has over 4 MiB; store it elsewhere, and return its address")
			}
			if err != nil {
				return nil, Fail(fmt.Errorf("the result cannot be stored: %w", err))
			}
			return text, nil
		}, err
	}
}

func decodeArguments[Args any](body string) (args Args, err error) {
	if !isObject(body) {
		return args, Fail(errors.New("invalid arguments: send a JSON object"))
	}
	strict := newDecoder(body)
	strict.DisallowUnknownFields()
	err = strict.Decode(&args)
	if err == nil && strings.TrimSpace(body[strict.InputOffset():]) == "" {
		if err := checkSurrogates(body, &args); err != nil {
			return args, Fail(fmt.Errorf("invalid arguments: %w", err))
		}
		return args, nil
	}
	// An unknown field has no type of error, but is the only fault that a lenient decoder passes.
	if invalid := json.Unmarshal([]byte(body), new(Args)); invalid != nil {
		return args, Fail(fmt.Errorf("invalid arguments: %w", invalid))
	}
	return args, fmt.Errorf("%w (%w)", errUnknownField, err)
}

// With returns the same function, whose jobs also have these options.
func (f *Function[Args, Result]) With(options Options) *Function[Args, Result] {
	derived := *f
	m := &derived.template
	m.Priority = cmp.Or(options.Priority, m.Priority)
	m.MessageGroup = cmp.Or(options.OrderKey, m.MessageGroup)
	m.Tenant = cmp.Or(options.Tenant, m.Tenant)
	m.MessageID = cmp.Or(options.ID, m.MessageID)
	m.UniqueKey = cmp.Or(options.UniqueKey, m.UniqueKey)
	m.Retries = cmp.Or(options.Retries, m.Retries)
	m.RetryDelayMs = cmp.Or(millis(options.RetryDelay), m.RetryDelayMs)
	m.MaxRetryDelayMs = cmp.Or(millis(options.MaxRetryDelay), m.MaxRetryDelayMs)
	m.RetryJitterPercent = cmp.Or(options.RetryJitterPercent, m.RetryJitterPercent)
	m.JobTimeoutMs = cmp.Or(millis(options.JobTimeout), m.JobTimeoutMs)
	if options.Delay != 0 || !options.RunAt.IsZero() {
		// A delay such as time.Until(due) may have passed.
		m.DelayMs, m.DeliverAt = max(millis(options.Delay), 0), unixMillis(options.RunAt)
	}
	if options.ExpireAfter != 0 || !options.ExpireAt.IsZero() {
		m.ExpireAfterMs, m.ExpireAt = millis(options.ExpireAfter), unixMillis(options.ExpireAt)
	}
	if options.UniqueUntilStarted {
		m.UniqueUntil = "started"
	}
	derived.metadata = map[string]string{}
	maps.Copy(derived.metadata, f.metadata)
	maps.Copy(derived.metadata, options.Metadata)
	return &derived
}

func unixMillis(instant time.Time) int64 {
	if instant.IsZero() {
		return 0
	}
	return instant.UnixMilli()
}
