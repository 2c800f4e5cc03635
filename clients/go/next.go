package waybill

import (
	"net/http"
	"time"
)

// A worker's acks ask for its next jobs, which saves a request and a write for each.
//
// The slot of a finished job is kept from other receives until its ack leaves. That request is then
// the first try of a receive. Without an answer, an ordinary receive repeats it with the same id.

// Acks go alone for this time after a server has refused their receive, as an older one does.
const refusalTime = time.Minute

// nextJobs is the receive that a list of outcomes asks for.
type nextJobs struct {
	Session   string   `json:"session"`
	Queue     string   `json:"queue,omitzero"`
	Queues    []string `json:"queues,omitzero"`
	Max       int      `json:"max"`
	AttemptID string   `json:"attemptId"`
}

// keepSlot keeps the slot of a job whose ack is about to be reported. It needs the lock.
func (w *worker) keepSlot(job *delivery) {
	// A worker whose outcomes are not stored must not take job after job.
	isBehind := w.unsettled >= 2*w.options.Concurrency
	if !isBehind && time.Since(w.refusedAt) >= refusalTime {
		w.kept[job.ReceiptHandle] = struct{}{}
	}
}

// reserveNext reserves the slots of these acks and the free ones. It returns nil for none.
func (w *worker) reserveNext(entries []report) *nextJobs {
	w.mu.Lock()
	defer w.mu.Unlock()
	defer w.plan()
	free := max(w.freeSlots(), 0)
	before := len(w.kept)
	for _, entry := range entries {
		delete(w.kept, entry.ReceiptHandle)
	}
	// A repeated ack has given its slot up, so a broker that is down holds it only once.
	if len(w.kept) == before || w.intake.Err() != nil {
		return nil
	}
	count := min(before-len(w.kept)+free, receiveJobsMax)
	w.reserved += count
	return w.session.next(count)
}

// postAcks makes one try of acks, and begins the jobs that come with the response.
func (w *worker) postAcks(entries []report) (reportResponse, error) {
	next := w.reserveNext(entries)
	response, err := w.reporter.post("ack", entries, next)
	if next == nil {
		return response, err
	}
	isRefused := hasStatus(err, http.StatusBadRequest)
	if !isRefused && (err != nil || response.Messages == nil) {
		go w.repeatNext(next)
		return response, err
	}
	w.mu.Lock()
	if isRefused {
		w.refusedAt = time.Now()
	}
	w.fill(next.Max, response.Messages)
	w.mu.Unlock()
	if isRefused {
		return w.reporter.post("ack", entries, nil)
	}
	return response, nil
}

// repeatNext goes on in a drain too, because the first try may have leased jobs.
func (w *worker) repeatNext(next *nextJobs) {
	w.mu.Lock()
	earlierAck := w.lastAck
	w.mu.Unlock()
	jobs, err := w.session.repeat(w.life, next)
	if err != nil {
		w.fail(err)
		jobs = nil
	}
	if len(jobs) > 0 {
		awaitReport(earlierAck)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.fill(next.Max, jobs)
}
