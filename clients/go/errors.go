package waybill

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
)

var (
	// ErrUnavailable says that the server was unreachable, full or overloaded. The call may have
	// taken effect.
	ErrUnavailable = errors.New("waybill: the server is unavailable")
	// ErrJobNotFound says that the server has no such job, or no longer has its result.
	ErrJobNotFound = errors.New("waybill: the job or its result is not stored")
)

// RejectedError says that the server has refused a call, and would refuse it again.
type RejectedError struct {
	Code    string // a stable name, such as FORBIDDEN
	Message string
	status  int
	reason  string
}

func (e *RejectedError) Error() string { return "waybill: " + e.Code + ": " + e.Message }

// JobFailedError says that a job has ended without a success.
type JobFailedError struct {
	Status Status
}

func (e *JobFailedError) Error() string {
	text := fmt.Sprintf("waybill: job %s has ended as %s", e.Status.ID, e.Status.State)
	if e.Status.Error == "" {
		return text
	}
	return text + ": " + e.Status.Error
}

// outage is the error of a try that is worth repeating.
type outage struct {
	cause       error
	hadNoEffect bool
}

func (e *outage) Error() string        { return ErrUnavailable.Error() + ": " + e.cause.Error() }
func (e *outage) Is(target error) bool { return target == ErrUnavailable }

// failure is an error as the server describes it.
type failure struct {
	Code      string `json:"code"`
	Status    int    `json:"status"`
	Message   string `json:"message"`
	Reason    string `json:"reason"`
	Retryable bool   `json:"retryable"`
}

func (f *failure) asError() error {
	switch {
	case f == nil:
		return nil
	case f.Retryable || isTemporary(f.Status):
		hadNoEffect := f.Reason == "QUEUE_FULL" || f.Code == "TOO_MANY_REQUESTS"
		return &outage{cause: errors.New(cmp.Or(f.Message, f.Code)), hadNoEffect: hadNoEffect}
	case f.Status == 0:
		// An older server rejects the fields that it lacks, and only newer ones state a status.
		return serverTooOld()
	}
	message := f.Message
	if f.Status == http.StatusUnauthorized {
		message += " (set WAYBILL_ACCESS_KEY and WAYBILL_SECRET_KEY)"
	}
	return &RejectedError{Code: f.Code, Message: message, status: f.Status, reason: f.Reason}
}

func isTemporary(status int) bool {
	return slices.Contains([]int{408, 429, 500, 502, 503, 504}, status)
}

// responseError converts a refusal. Once the endpoint is proven, one that is not Waybill's is an
// outage: an ingress responds with 404 while it has no route. Only a 413 would come again.
func responseError(status int, body []byte, isProven bool) error {
	var response struct{ Error failure }
	if json.Unmarshal(body, &response) != nil || response.Error.Code == "" {
		advice := "is not from Waybill's port for clients; check the endpoint"
		message := fmt.Sprintf("status %d %s", status, advice)
		response.Error = failure{Code: "UNEXPECTED_RESPONSE", Status: status, Message: message}
		response.Error.Retryable = isProven && status != http.StatusRequestEntityTooLarge
	}
	// A gateway's error may have the form of Waybill's, without its field status.
	response.Error.Retryable = response.Error.Retryable || isTemporary(status)
	return response.Error.asError()
}

func serverTooOld() error {
	advice := "upgrade its brokers and sidecars first, or use the library of their release"
	message := "the server is older than this library; " + advice
	return &RejectedError{Code: "SERVER_TOO_OLD", Message: message}
}

func jobNotFound(id string) error {
	return fmt.Errorf("%w: check the id %q, the queue and its retention", ErrJobNotFound, id)
}

func hasCode(err error, codes ...string) bool {
	rejected, ok := errors.AsType[*RejectedError](err)
	return ok && slices.Contains(codes, rejected.Code)
}

func hasStatus(err error, statuses ...int) bool {
	rejected, ok := errors.AsType[*RejectedError](err)
	return ok && slices.Contains(statuses, rejected.status)
}

func isQueueMissing(err error) bool {
	return hasCode(err, "TOPIC_NOT_FOUND", "CONSUMER_GROUP_NOT_FOUND")
}
