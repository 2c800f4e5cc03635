package waybill

import "time"

// State is the state of a job. Later versions may add states.
type State string

// The states of a job. Only StateSucceeded proves a success.
const (
	StateScheduled State = "scheduled" // delayed, and not yet due
	StateWaiting   State = "waiting"
	StateRunning   State = "running"
	StateRetrying  State = "retrying"
	StateSnoozed   State = "snoozed"
	StateSucceeded State = "succeeded"
	StateFailed    State = "failed"
	StateCancelled State = "cancelled"
	StateExpired   State = "expired"
	StateFinished  State = "finished" // ended, but the server has no record of how
)

// Status is a job at one moment. A field is empty while nothing is known of it.
type Status struct {
	ID           string
	Function     string
	State        State
	Attempts     int     // so far, including a running one
	Progress     float64 // from 0 to 1
	ProgressText string
	Worker       string // of the latest attempt
	Error        string // the latest
	SentAt       time.Time
	StartedAt    time.Time // of the latest attempt
	EndedAt      time.Time
}

type progress struct {
	Fraction *float64 `json:"fraction,omitzero"`
	Text     string   `json:"text,omitzero"`
}

// jobStatus is a job as the server describes it.
type jobStatus struct {
	MessageID     string
	Tag           string
	State         State
	Snoozed       bool
	Attempts      int
	Progress      progress
	Reason        struct{ Reason string }
	Worker        string
	Error         string
	StoredAt      int64
	StartedAt     int64
	EndedAt       int64
	Result        string
	ResultBase64  string
	DetailsHidden bool
	Message       struct{ Tag, Body string } // of a child, on request
}

func (j *jobStatus) public() Status {
	status := Status{
		ID:           j.MessageID,
		Function:     j.Tag,
		State:        j.State,
		Attempts:     j.Attempts,
		Progress:     orZero(j.Progress.Fraction),
		ProgressText: j.Progress.Text,
		Worker:       j.Worker,
		Error:        j.Error,
		SentAt:       timeOf(j.StoredAt),
		StartedAt:    timeOf(j.StartedAt),
		EndedAt:      timeOf(j.EndedAt),
	}
	if j.Snoozed {
		status.State = StateSnoozed
	}
	return status
}

func timeOf(unixMillis int64) time.Time {
	if unixMillis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(unixMillis).UTC()
}
