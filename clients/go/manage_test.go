package waybill_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"waybill.dev/waybill"
	"waybill.dev/waybill/waybilltest"
)

func isPaused(t *testing.T, endpoint string) bool {
	t.Helper()
	response := must(http.Get("http://" + endpoint + "/v1/queues/q"))
	defer response.Body.Close()
	equal(t, response.StatusCode, http.StatusOK)
	var queue struct{ Paused bool }
	equal(t, json.NewDecoder(response.Body).Decode(&queue), nil)
	return queue.Paused
}

func TestAPausedQueueTakesJobsAndRunsThemOnceResumed(t *testing.T) {
	endpoint := waybilltest.Start(t)
	queue := newQueue()
	echo := defineEcho(queue)
	mentions(t, queue.Pause(t.Context()), "QUEUE_NOT_FOUND")
	must(echo.Send(t.Context(), number{1}))
	equal(t, queue.Pause(t.Context()), nil)
	equal(t, isPaused(t, endpoint), true)

	work(t, waybill.WorkOptions{}, queue)
	run := must(echo.Send(t.Context(), number{2}))
	equal(t, must(run.Status(t.Context())).State, "waiting")
	equal(t, queue.Resume(t.Context()), nil)
	equal(t, must(run.Result(t.Context())), 2)
}

func TestAHeldTenantWaitsWhileOthersRun(t *testing.T) {
	waybilltest.Start(t)
	queue := newQueue()
	echo := defineEcho(queue)
	held := must(echo.With(waybill.Options{Tenant: "acme"}).Send(t.Context(), number{1}))
	mentions(t, queue.PauseTenant(t.Context(), ""), "BAD_REQUEST")
	equal(t, queue.PauseTenant(t.Context(), "acme"), nil)

	work(t, waybill.WorkOptions{}, queue)
	equal(t, must(must(echo.Send(t.Context(), number{2})).Result(t.Context())), 2)
	equal(t, must(held.Status(t.Context())).State, "waiting")
	equal(t, queue.ResumeTenant(t.Context(), "acme"), nil)
	equal(t, must(held.Result(t.Context())), 1)
}

func TestADeletionSurvivesALostResponse(t *testing.T) {
	var deletions atomic.Int32
	queue := queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, next http.Handler) {
		if r.Method == http.MethodDelete && deletions.Add(1) == 1 {
			next.ServeHTTP(httptest.NewRecorder(), r)
			w.WriteHeader(http.StatusBadGateway)
			return
		}
		next.ServeHTTP(w, r)
	}))
	echo := defineEcho(queue)
	old := must(echo.Send(t.Context(), number{1}))
	equal(t, queue.Delete(t.Context()), nil)
	equal(t, deletions.Load(), 2)
	mentions(t, queue.Resume(t.Context()), "QUEUE_NOT_FOUND")

	must(echo.Send(t.Context(), number{2}))
	_, err := old.Status(t.Context())
	equal(t, errors.Is(err, waybill.ErrJobNotFound), true)
}
