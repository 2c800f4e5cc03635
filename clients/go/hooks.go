package waybill

import (
	"context"
	"errors"
	"fmt"
	"maps"
)

// Send is a job on its way to the server. A hook can change its maps before it calls next.
type Send struct {
	Function string
	Metadata map[string]string
	Trace    map[string]string // traceparent and tracestate; at first those of the running job
}

type hook[Subject any] = func(context.Context, Subject, func(context.Context) error) error

var traceProperties = []string{"traceparent", "tracestate"}

// AroundJob adds a hook around each attempt. It calls next once, which runs the function and
// returns its error. Earlier hooks surround later ones.
func (q *Queue) AroundJob(
	hook func(ctx context.Context, job *Job, next func(context.Context) error) error,
) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.jobHooks = append(q.jobHooks, hook)
}

// AroundSend adds a hook around each send, also of a join's child, but not of a schedule's job. It
// calls next once, which stores the job. Earlier hooks surround later ones.
func (q *Queue) AroundSend(
	hook func(ctx context.Context, send *Send, next func(context.Context) error) error,
) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.sendHooks = append(q.sendHooks, hook)
}

var errNextSkipped = errors.New("waybill: a hook must call next, or return an error")

// surround runs the action inside the hooks, none of which can make a success of a failure.
func surround[Subject any](
	ctx context.Context, hooks []hook[Subject], subject Subject, action func(context.Context) error,
) error {
	if len(hooks) == 0 {
		return action(ctx)
	}
	inner := errNextSkipped
	err := hooks[0](ctx, subject, func(ctx context.Context) error {
		inner = surround(ctx, hooks[1:], subject, action)
		return inner
	})
	if err != nil {
		return err
	}
	return inner
}

// surround passes the call through its queue's hooks, and gives the resulting message to store.
func (c *Call[Result]) surround(
	ctx context.Context, store func(context.Context, message) error,
) error {
	if c.err != nil {
		return c.err
	}
	send := &Send{Function: c.message.Tag, Metadata: map[string]string{}, Trace: map[string]string{}}
	maps.Copy(send.Metadata, c.metadata)
	if sender := runningJob(ctx); sender != nil {
		maps.Copy(send.Trace, sender.Trace)
	}
	c.queue.mu.RLock()
	hooks := c.queue.sendHooks
	c.queue.mu.RUnlock()
	return surround(ctx, hooks, send, func(ctx context.Context) error {
		job := c.message
		job.Properties = send.properties()
		for key, value := range send.Metadata {
			if !isText(key, value) {
				return fmt.Errorf("waybill: invalid metadata %q: %w", key, errInvalidText)
			}
		}
		return store(ctx, job)
	})
}

func (s *Send) properties() map[string]string {
	properties := map[string]string{}
	for key, value := range s.Metadata {
		properties[metadataPrefix+key] = value
	}
	for _, key := range traceProperties {
		if value := s.Trace[key]; value != "" {
			properties[key] = value
		}
	}
	return properties
}
