package waybill

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strconv"
	"time"
)

const (
	// An older job that the server does not know counts as gone.
	arrivalAgeMax    = 24 * time.Hour
	arrivalWarnAfter = 5 * time.Second
	absenceCauses    = "its transaction is still open or was rolled back, no relay has sent it " +
		"(see `waybill outbox status`), the relay has rejected it (see `waybill outbox rejected`), " +
		"or the server no longer keeps it"
)

var (
	schemaPattern   = regexp.MustCompile(`^[a-z0-9_]{1,63}$`)
	outboxIDPattern = regexp.MustCompile(`^[0-9a-f]{20}-tx([0-9a-f]{11})$`)
)

// SendTx sends a job that exists if and only if this transaction of PostgreSQL commits. It needs
// the outbox and a relay, and does not call the server. With a UniqueKey, the run has no id and its
// methods fail, because only the relay learns whether an unfinished job stands in for the new one.
func (f *Function[Args, Result]) SendTx(
	ctx context.Context, tx *sql.Tx, args Args,
) (*Run[Result], error) {
	if err := runningJob(ctx).metWait(); err != nil {
		return nil, err
	}
	call := f.Call(args)
	run := &Run[Result]{queue: f.queue, sentAt: time.Now(), function: f.template.Tag}
	err := call.surround(ctx, func(ctx context.Context, job message) (err error) {
		run.id, err = f.queue.insert(ctx, tx, withDepth(ctx, job))
		return err
	})
	if err != nil {
		return nil, err
	}
	return run, nil
}

func (q *Queue) insert(ctx context.Context, tx *sql.Tx, job message) (string, error) {
	schema := cmp.Or(q.client.options.OutboxSchema, os.Getenv("WAYBILL_OUTBOX_SCHEMA"), "waybill")
	if !schemaPattern.MatchString(schema) {
		return "", errors.New("waybill: the outbox's schema must be 1 to 63 of a-z, 0-9 and _")
	}
	connection, err := q.client.connection()
	if err != nil {
		return "", err
	}
	queue := q.name
	if connection.namespace != "" {
		queue = connection.namespace + "%" + queue
	}
	fields := job
	fields.Tag, fields.Body, fields.Once = "", "", false
	options, err := encode(fields)
	if err != nil {
		return "", err
	}
	// A driver would encode the value of a parameter of type json once more.
	query := `select "` + schema + `".send($1::text, $2::text, $3::text::json, $4::text::json)`
	var id sql.NullString
	err = tx.QueryRowContext(ctx, query, queue, job.Tag, job.Body, string(options)).Scan(&id)
	return id.String, err
}

// timeOfID returns the time in an id that the SQL function has made, and otherwise the zero time.
func timeOfID(id string) time.Time {
	match := outboxIDPattern.FindStringSubmatch(id)
	if match == nil {
		return time.Time{}
	}
	sentAt, _ := strconv.ParseInt(match[1], 16, 64) // The pattern has checked the digits.
	return time.UnixMilli(sentAt)
}

// arrive returns once no relay has to send the job any more. A zero deadline stands for none.
func (r *Run[Result]) arrive(ctx context.Context, deadline time.Time) error {
	if r.id == "" && !r.sentAt.IsZero() {
		return errors.New("waybill: a job from SendTx with a UniqueKey has no id; use the option ID")
	}
	if err := checkID(r.id); err != nil {
		return err
	}
	client, began := r.queue.client, time.Now()
	for time.Since(r.sentAt) < arrivalAgeMax && !r.hasArrived.Load() {
		var job jobStatus
		err := client.repeatUntil(ctx, deadline, func() error { return r.read(ctx, &job) })
		if err == nil {
			// The relay rejects a job if another function's job has its id.
			err = checkFunction(job.Tag, cmp.Or(r.function, job.Tag))
			r.hasArrived.Store(err == nil)
		}
		if !errors.Is(err, ErrJobNotFound) {
			return err
		}
		if !deadline.IsZero() && time.Now().After(deadline) {
			return fmt.Errorf("%w: job %s has not arrived: %s", ErrJobNotFound, r.id, absenceCauses)
		}
		waited := time.Since(began)
		if waited > arrivalWarnAfter {
			client.warnRarely("waybill: a job has not reached the server: "+absenceCauses, "job", r.id)
		}
		if !sleep(ctx, min(max(waited/2, 10*time.Millisecond), time.Second)) {
			return ctx.Err()
		}
	}
	return nil
}
