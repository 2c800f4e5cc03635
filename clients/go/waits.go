package waybill

import (
	"context"
	"fmt"
	"slices"
)

// The most joins that one snooze can name.
const awaitedMax = 256

// waits has the joins of one attempt. The job's mutex guards it.
type waits struct {
	shapes     map[string]any // by the join's name: a value that differs if its calls do
	unfinished []string       // the joins that have unfinished children
	inFlight   int            // the joins that talk to the server
	landed     chan struct{}  // is closed when the last of those has its answer
	makers     int            // the functions that are making the calls of a join
	// The function has got a wait, and may take it for an answer, such as a child's failure.
	isMet bool
}

// metWait returns the snooze of a job that has met a wait, and so begins nothing further.
func (j *Job) metWait() error {
	if j == nil {
		return nil
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.waits.isMet {
		return Snooze(0)
	}
	return nil
}

// nameJoin fails if the attempt has used a name for calls of another shape.
func (j *Job) nameJoin(name string, shape any) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if earlier, ok := j.waits.shapes[name]; ok && earlier != shape {
		return fmt.Errorf("two joins with different calls are named %s; rename one", name)
	}
	if j.waits.shapes == nil {
		j.waits.shapes = map[string]any{}
	}
	j.waits.shapes[name] = shape
	return nil
}

// awaitJoin makes the requests of a join. Unless that has ended, the error is the job's wait.
func (j *Job) awaitJoin(ctx context.Context, name string, ask func() (bool, error)) error {
	j.mu.Lock()
	// A join inside a function that makes calls would wait for the join around it.
	isPatient := j.waits.makers == 0
	j.mu.Unlock()
	if hasEnded, err := j.inFlight(ask); hasEnded || err != nil {
		return err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if !slices.Contains(j.waits.unfinished, name) {
		j.waits.unfinished = append(j.waits.unfinished, name)
	}
	// The wait cancels the other goroutines of a group, and lets no further join begin.
	for isPatient && j.waits.inFlight > 0 && ctx.Err() == nil {
		landed := j.waits.landed
		j.mu.Unlock()
		select {
		case <-landed:
		case <-ctx.Done():
		}
		j.mu.Lock()
	}
	j.waits.isMet = true
	return Snooze(0)
}

func (j *Job) inFlight(ask func() (bool, error)) (bool, error) {
	j.mu.Lock()
	if j.waits.inFlight++; j.waits.inFlight == 1 {
		j.waits.landed = make(chan struct{})
	}
	j.mu.Unlock()
	defer func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		if j.waits.inFlight--; j.waits.inFlight == 0 {
			close(j.waits.landed)
		}
	}()
	return ask()
}

func (j *Job) countMakers(change int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.waits.makers += change
}
