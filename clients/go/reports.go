package waybill

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
)

// report is an ack, a nack or an extension.
type report struct {
	ReceiptHandle string    `json:"receiptHandle"`
	Result        string    `json:"result,omitzero"`
	Error         string    `json:"error,omitzero"`
	Retry         *bool     `json:"retry,omitzero"`
	Count         *bool     `json:"count,omitzero"`
	Unknown       bool      `json:"unknown,omitzero"`
	Stuck         bool      `json:"stuck,omitzero"`
	DelayMs       *int64    `json:"delayMs,omitzero"`
	Checkpoint    string    `json:"checkpoint,omitzero"`
	Progress      *progress `json:"progress,omitzero"`
	Until         *until    `json:"until,omitzero"`
}

type until struct {
	Children []string `json:"children"`
}

// lane has the reports that can share a request. A slow broker must not hold up the others.
type lane struct {
	queue  string
	broker string
	verb   string
}

// reporter sends the reports of one worker, until its context ends.
type reporter struct {
	ctx    context.Context
	client *Client
	// postAcks makes a request with acks, to which it may add.
	postAcks func(entries []report) (reportResponse, error)

	mu       sync.Mutex
	batchers map[lane]*batcher[report, StopReason]
}

// try makes one try. It returns a reason if the lease has ended.
func (r *reporter) try(job *delivery, verb string, fields report) (StopReason, error) {
	fields.ReceiptHandle = job.ReceiptHandle
	size := len(fields.Result) + len(fields.Error) + len(fields.Checkpoint)
	return r.batcher(lane{job.Topic, job.broker(), verb}).try(r.ctx, fields, size)
}

// send repeats a report until the server responds.
func (r *reporter) send(job *delivery, verb string, fields report) (reason StopReason, err error) {
	err = r.client.persist(r.ctx, func() (err error) {
		reason, err = r.try(job, verb, fields)
		return err
	})
	return reason, err
}

// settle reports an outcome. An invalid one fails the job, not the worker.
func (r *reporter) settle(job *delivery, end outcome) error {
	fields := end.fields
	_, err := r.send(job, end.verb, fields)
	if hasStatus(err, http.StatusBadRequest, http.StatusRequestEntityTooLarge) {
		fields = report{Error: "the outcome cannot be stored: " + err.Error(), Retry: fields.Retry}
		if end.verb == "ack" {
			fields = report{Error: "the result cannot be stored: " + err.Error(), Retry: new(false)}
		}
		_, err = r.send(job, "nack", fields)
	}
	if fields.Error != "" && !fields.Unknown {
		r.client.logger().Warn("waybill: an attempt has failed", "queue", job.Topic,
			"function", job.Tag, "job", job.MessageID, "attempt", job.DeliveryAttempt,
			"error", fields.Error)
	}
	return err
}

func (r *reporter) batcher(key lane) *batcher[report, StopReason] {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.batchers[key] == nil {
		submit := func(entries []report) ([]answer[StopReason], error) {
			return r.submit(key.verb, entries)
		}
		r.batchers[key] = &batcher[report, StopReason]{submit: submit, patience: batchPatience}
	}
	return r.batchers[key]
}

type reportRequest struct {
	Entries []report  `json:"entries"`
	Partial bool      `json:"partial"`
	Next    *nextJobs `json:"next,omitzero"`
}

type reportResponse struct {
	Results  []struct{ Error *failure }
	Messages []*delivery // nil unless the request has Next, and that was answered
}

// post makes one request.
func (r *reporter) post(verb string, entries []report, next *nextJobs) (reportResponse, error) {
	var response reportResponse
	err := r.client.try(r.ctx, post("/leases/"+verb, reportRequest{entries, true, next}), &response)
	return response, err
}

func (r *reporter) submit(verb string, entries []report) ([]answer[StopReason], error) {
	var response reportResponse
	var err error
	if verb == "ack" {
		response, err = r.postAcks(entries)
	} else {
		response, err = r.post(verb, entries, nil)
	}
	answers := make([]answer[StopReason], len(response.Results))
	for index, result := range response.Results {
		failed := result.Error.asError()
		if hasStatus(failed, http.StatusConflict) || isQueueMissing(failed) {
			answers[index].value = reasonOf(failed)
		} else {
			answers[index].err = failed
		}
	}
	return answers, err
}

// reasonOf returns why a lease has ended, given the server's rejection of a call for it.
func reasonOf(err error) StopReason {
	rejected, _ := errors.AsType[*RejectedError](err)
	return cmp.Or(StopReason(rejected.reason), StopLost)
}

// delivery is a job as a worker receives it.
type delivery struct {
	MessageID       string
	Topic           string
	Tag             string
	Body            string
	ReceiptHandle   string
	Delivery        string // TOPIC:BROKER:QUEUE:OFFSET:TIME
	DeliveryAttempt int
	LastAttempt     bool
	Checkpoint      string
	Traceparent     string
	Properties      map[string]string
}

func (d *delivery) broker() string {
	_, rest, _ := strings.Cut(d.Delivery, ":")
	for range 3 {
		rest = rest[:max(strings.LastIndexByte(rest, ':'), 0)]
	}
	return rest
}
