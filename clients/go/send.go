package waybill

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode"
)

const (
	metadataPrefix = "waybill-meta-"
	depthProperty  = "waybill-depth"
	depthMax       = 8
	priorityMax    = 9
	idBytesMax     = 256
)

// message is a job as the server takes it.
type message struct {
	jobSettings
	Tag          string            `json:"tag,omitzero"`
	Body         string            `json:"body,omitzero"`
	MessageID    string            `json:"messageId,omitzero"`
	Once         bool              `json:"once,omitzero"`
	UniqueKey    string            `json:"uniqueKey,omitzero"`
	UniqueUntil  string            `json:"uniqueUntil,omitzero"`
	MessageGroup string            `json:"messageGroup,omitzero"`
	Tenant       string            `json:"tenant,omitzero"`
	Priority     *int              `json:"priority,omitzero"`
	DelayMs      int64             `json:"delayMs,omitzero"`
	DeliverAt    int64             `json:"deliverAt,omitzero"`
	ExpireAt     int64             `json:"expireAt,omitzero"`
	Properties   map[string]string `json:"properties,omitempty"`
}

// size estimates the message's part of a request.
func (m *message) size() int {
	size := len(m.Body)
	for key, value := range m.Properties {
		size += len(key) + len(value)
	}
	return size
}

// sent is the response to a message. For a repeat, id and tag are those of the first job.
type sent struct {
	MessageID string
	Tag       string
	Error     *failure
	Warnings  []string
}

// Call describes a job for [Gather].
type Call[Result any] struct {
	queue    *Queue
	message  message
	metadata map[string]string
	err      error
}

// Call describes a job for [Gather], and sends nothing. Gather reports invalid arguments.
func (f *Function[Args, Result]) Call(args Args) Call[Result] {
	call := Call[Result]{queue: f.queue, message: f.template, metadata: f.metadata}
	body, err := encodeExact(args)
	call.message.Body = string(body)
	if call.message.Body == "null" {
		call.message.Body = "{}" // a nil map or pointer
	}
	name := f.template.Tag
	switch {
	case err != nil:
		call.err = fmt.Errorf("waybill: the arguments of %s cannot be sent: %w", name, err)
	case !isObject(call.message.Body):
		call.err = fmt.Errorf("waybill: the arguments of %s must be a struct or a map", name)
	case !isText(f.template.UniqueKey, f.template.MessageGroup, f.template.Tenant):
		call.err = fmt.Errorf("waybill: invalid UniqueKey, OrderKey or Tenant: %w", errInvalidText)
	case orZero(f.template.Priority) > priorityMax:
		// The server would take it as the most urgent, while other queues mean the opposite by it.
		call.err = errors.New("waybill: a priority must be from 0 to 9, and higher ones go first")
	case f.template.MessageID != "":
		call.message.Once = true
		call.err = checkID(f.template.MessageID)
	}
	return call
}

// checkUnnamed checks a call to which the server gives an id.
func (c *Call[Result]) checkUnnamed() error {
	if c.err == nil && (c.message.Once || c.message.UniqueKey != "") {
		return errors.New("waybill: a join or a schedule names its jobs; leave out ID and UniqueKey")
	}
	return c.err
}

// checkID keeps an invalid id out of the requests that several callers share.
func checkID(id string) error {
	isPrintable := isText(id) && !strings.ContainsFunc(id, unicode.IsControl)
	if isPrintable && strings.TrimSpace(id) != "" && len(id) <= idBytesMax {
		return nil
	}
	return fmt.Errorf("waybill: a job's id must have 1 to %d bytes of printable text", idBytesMax)
}

func randomID() string {
	var id [16]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

// Send stores a job durably. Sends that are made at the same time share a request. After
// [ErrUnavailable] or the end of the context, the job may be stored; [Options] has an ID with which
// a send can be repeated.
func (f *Function[Args, Result]) Send(ctx context.Context, args Args) (*Run[Result], error) {
	if err := runningJob(ctx).metWait(); err != nil {
		return nil, err
	}
	call := f.Call(args)
	run := &Run[Result]{queue: f.queue}
	err := call.surround(ctx, func(ctx context.Context, job message) (err error) {
		run.id, err = f.queue.store(ctx, withDepth(ctx, job))
		return err
	})
	if err != nil {
		return nil, err
	}
	return run, nil
}

// withDepth marks the send of a running job, for which a full queue still has room.
func withDepth(ctx context.Context, job message) message {
	if sender := runningJob(ctx); sender != nil {
		depth, _ := strconv.Atoi(sender.delivery.Properties[depthProperty])
		job.Properties[depthProperty] = strconv.Itoa(min(max(depth, 0), depthMax-1) + 1)
	}
	return job
}

// store returns the id of the job, or of the earlier one that stands in for it.
func (q *Queue) store(ctx context.Context, job message) (string, error) {
	isKeyed := job.Once || job.UniqueKey != ""
	if job.MessageID == "" {
		job.MessageID = randomID()
	}
	var response sent
	err := q.client.repeat(ctx, func() (err error) {
		response, err = q.sends.try(ctx, job, job.size())
		// With once, a send needs every broker, so a job gets it only if it may have been stored.
		if failed, ok := errors.AsType[*outage](err); ok && !failed.hadNoEffect {
			job.Once = true
		}
		return err
	})
	if errors.Is(err, ErrUnavailable) && job.Once {
		const format = "%w; the job may be stored, so repeat it with the ID %s"
		return "", fmt.Errorf(format, err, job.MessageID)
	}
	if err == nil && isKeyed {
		err = checkFunction(response.Tag, job.Tag)
	}
	return response.MessageID, err
}

// checkFunction fails if the job that has the id or unique key of a send is another function's.
func checkFunction(found, wanted string) error {
	if found == "" || found == wanted {
		return nil
	}
	advice := fmt.Sprintf("a queue's functions share them, so add a prefix such as %q", wanted+"/")
	message := fmt.Sprintf("a job of %s has this id or unique key; %s", found, advice)
	return &RejectedError{Code: "KEY_CONFLICT", Message: message}
}

func (q *Queue) submitSends(messages []message) ([]answer[sent], error) {
	// With partial, one caller's malformed message does not fail those of the others.
	body := map[string]any{"messages": messages, "partial": true}
	var response struct{ Results []sent }
	err := q.try(context.Background(), post(q.topicPath()+"/messages/batch", body), &response)
	answers := make([]answer[sent], len(response.Results))
	for index, result := range response.Results {
		q.client.passOn(result.Warnings)
		answers[index] = answer[sent]{result, q.reopenAfter(result.Error.asError())}
	}
	return answers, err
}
