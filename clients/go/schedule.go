package waybill

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"
)

const (
	listInterval   = time.Minute
	listRetryPause = 10 * time.Second
)

// ScheduleOptions are those of a schedule.
type ScheduleOptions struct {
	Name     string // tells the schedules of a queue apart; by default the function's name
	Timezone string // an IANA name; by default UTC
	Overlap  string // "allow" by default, or "skip": no job while the last one is unfinished
	Missed   string // which jobs run after an outage: "latest" by default, "all" or "none"
}

type scheduleSettings struct {
	Cron     string  `json:"cron"`
	Timezone string  `json:"timezone,omitzero"`
	Overlap  string  `json:"overlap,omitzero"`
	Missed   string  `json:"missed,omitzero"`
	Job      message `json:"job"`
}

type declaredSchedule struct {
	Name     string           `json:"name"`
	Settings scheduleSettings `json:"settings"`
	err      error
}

func (f *Function[Args, Result]) declare(
	cron string, args Args, options *ScheduleOptions,
) declaredSchedule {
	stated, call := orZero(options), f.Call(args)
	call.message.Properties = (&Send{Metadata: call.metadata}).properties()
	return declaredSchedule{
		Name:     cmp.Or(stated.Name, f.template.Tag),
		Settings: scheduleSettings{cron, stated.Timezone, stated.Overlap, stated.Missed, call.message},
		err:      call.checkUnnamed(),
	}
}

// Schedule sends a job at each time of the cron expression, for as long as the queue's workers have
// this call in their code. Call it before [Work], which fails if the schedule is invalid. The
// options may be nil.
func (f *Function[Args, Result]) Schedule(cron string, args Args, options *ScheduleOptions) {
	q, schedule := f.queue, f.declare(cron, args, options)
	q.mu.Lock()
	defer q.mu.Unlock()
	hasName := func(other declaredSchedule) bool { return other.Name == schedule.Name }
	if slices.ContainsFunc(q.schedules, hasName) {
		const format = "waybill: queue %s has two schedules named %s; give one a Name"
		schedule.err = fmt.Errorf(format, q.name, schedule.Name)
	}
	q.schedules = append(q.schedules, schedule)
}

// PutSchedule creates or replaces a schedule that lasts until it is deleted. The options may be
// nil.
func (f *Function[Args, Result]) PutSchedule(
	ctx context.Context, cron string, args Args, options *ScheduleOptions,
) error {
	schedule := f.declare(cron, args, options)
	if schedule.err != nil {
		return schedule.err
	}
	return f.queue.callSchedule(ctx, http.MethodPut, schedule.Name, schedule.Settings)
}

// DeleteSchedule deletes a schedule of [Function.PutSchedule], if it exists, and none of its jobs.
func (q *Queue) DeleteSchedule(ctx context.Context, name string) error {
	if name == "" {
		return errors.New("waybill: a schedule needs a name")
	}
	return q.callSchedule(ctx, http.MethodDelete, name, nil)
}

func (q *Queue) callSchedule(ctx context.Context, method, name string, body any) error {
	call := request{method: method, path: q.path() + "/schedules/" + url.PathEscape(name), body: body}
	return q.client.repeat(ctx, func() error { return q.try(ctx, call, nil) })
}

// keepSchedules states the schedules of this code until the worker drains. An empty list matters
// too: it ends those of older code. It calls onTried after each try that the worker survives.
func (w *worker) keepSchedules(q *Queue, onTried func()) error {
	state := func(body map[string]any, out any) error {
		body["worker"] = w.session.terms.Session
		call := request{method: http.MethodPut, path: q.path() + "/schedules", body: body}
		return q.try(w.life, call, out)
	}
	q.mu.RLock()
	list := append([]declaredSchedule{}, q.schedules...)
	q.mu.RUnlock()
	for _, schedule := range list {
		if schedule.err != nil {
			return schedule.err
		}
	}
	var logged []string
	areSettingsDue := false
	for isFirst := true; w.intake.Err() == nil; {
		var response struct{ Warnings []string }
		err := state(map[string]any{"start": isFirst, "schedules": list}, &response)
		pause := listInterval
		switch {
		case err == nil:
			isFirst = false
		case len(list) == 0 || w.intake.Err() != nil:
		case isFirst && hasCode(err, "INVALID_SCHEDULE", "BAD_REQUEST", "FORBIDDEN"):
			return err
		default:
			response.Warnings = []string{"cannot state the schedules, retrying: " + err.Error()}
			pause = listRetryPause
		}
		for _, warning := range response.Warnings {
			if !slices.Contains(logged, warning) {
				q.client.logger().Warn("waybill: "+warning, "queue", q.name)
			}
		}
		logged = response.Warnings
		onTried()
		if areSettingsDue {
			pause = listRetryPause
		}
		select {
		case <-w.reopenings[q]:
			areSettingsDue = true
		case <-time.After(pause):
		case <-w.intake.Done():
		}
		// The server may have lost its data, and a sender may have created the queue again.
		if areSettingsDue && w.intake.Err() == nil {
			areSettingsDue = !q.restate(w.intake)
		}
	}
	// A worker may finish its last job hours after a deploy, and then no longer speaks for the code.
	// If this call fails, the list ends with the session, or when the next one is overdue.
	_ = state(map[string]any{"leave": true, "schedules": list[:0]}, nil)
	return nil
}
