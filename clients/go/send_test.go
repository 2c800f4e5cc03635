package waybill_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"waybill.dev/waybill"
	"waybill.dev/waybill/waybilltest"
)

func TestGoroutinesShareRequests(t *testing.T) {
	const jobs = 1000
	counts := map[string]*atomic.Int64{"batch": {}, "status": {}, "receive": {}, "ack": {}}
	queue := queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if count := counts[path.Base(r.URL.Path)]; count != nil {
			count.Add(1)
		}
		server.ServeHTTP(w, r)
	}))
	echo, runs := defineEcho(queue), make([]*waybill.Run[int], jobs)
	var callers sync.WaitGroup
	for index := range jobs {
		callers.Go(func() { runs[index] = must(echo.Send(t.Context(), number{index})) })
	}
	callers.Wait()
	stop := work(t, waybill.WorkOptions{Concurrency: 100}, queue)
	for index, run := range runs {
		callers.Go(func() { equal(t, must(run.Result(t.Context())), index) })
	}
	callers.Wait()
	equal(t, stop(), nil)
	for call, count := range counts {
		t.Log(call, count.Load())
		if count.Load() == 0 || count.Load() > jobs/2 {
			t.Errorf("%d jobs have taken %d calls of %s", jobs, count.Load(), call)
		}
	}
}

func TestOnlyTheBadSendsOfABatchFail(t *testing.T) {
	echo := defineEcho(queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.ContentLength > 1000 {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		server.ServeHTTP(w, r)
	})))
	bad := map[int]waybill.Options{
		7:  {Retries: new(-1)},
		13: {Metadata: map[string]string{"large": strings.Repeat("x", 1000)}},
	}
	var callers sync.WaitGroup
	for index := range 50 {
		callers.Go(func() {
			options, isBad := bad[index]
			_, err := echo.With(options).Send(t.Context(), number{index})
			if _, isRejected := errors.AsType[*waybill.RejectedError](err); isRejected != isBad || isBad == (err == nil) {
				t.Error(index, err)
			}
		})
	}
	callers.Wait()
}

func TestTheServerTakesEverySettingAndOption(t *testing.T) {
	bodies := map[string]string{}
	client := waybill.NewClient(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		body := string(must(io.ReadAll(r.Body)))
		bodies[r.Method], r.Body = body, io.NopCloser(strings.NewReader(body))
		server.ServeHTTP(w, r)
	}))
	has := func(method, fields string) {
		t.Helper()
		for field := range strings.FieldsSeq(fields) {
			if !strings.Contains(bodies[method], field+",") && !strings.Contains(bodies[method], field+"}") {
				t.Errorf("%s lacks %s", bodies[method], field)
			}
		}
	}
	echo := defineEcho(waybill.NewQueue("q", &waybill.QueueOptions{
		Client: client, Retries: new(0), RetryDelay: time.Second, MaxRetryDelay: 2 * time.Second,
		RetryJitterPercent: new(3), JobTimeout: time.Hour, StallTimeout: time.Minute,
		ExpireAfter: 2 * time.Hour, KeepFailed: 3 * time.Hour, ConcurrencyLimit: 5,
		TenantConcurrencyLimit: 4, RateLimit: "6/s", TenantRateLimit: "7/m", MaxUnfinished: 8,
		MaxUnfinishedBytes: 9_000_000, LateAfter: 5 * time.Minute,
	})).With(waybill.Options{
		Priority: new(0), Tenant: "acme", Delay: time.Minute, ExpireAfter: time.Hour, UniqueKey: "key",
		UniqueUntilStarted: true, Retries: new(1), RetryDelay: 2 * time.Second,
		MaxRetryDelay: 3 * time.Second, RetryJitterPercent: new(0), JobTimeout: 30 * time.Second,
		Metadata: map[string]string{"a": "1"},
	})
	must(echo.Send(t.Context(), number{}))
	has("PUT", `"retries":0 "retryDelayMs":1000 "maxRetryDelayMs":2000 "retryJitterPercent":3
		"jobTimeoutMs":3600000 "stallTimeoutMs":60000 "expireAfterMs":7200000 "keepFailedMs":10800000
		"concurrencyLimit":5 "tenantConcurrencyLimit":4 "rateLimit":"6/s" "tenantRateLimit":"7/m"
		"maxUnfinished":8 "maxUnfinishedBytes":9000000 "lateAfterMs":300000`)
	has("POST", `"priority":0 "tenant":"acme" "delayMs":60000 "expireAfterMs":3600000 "uniqueKey":"key"
		"uniqueUntil":"started" "retries":1 "retryDelayMs":2000 "maxRetryDelayMs":3000
		"retryJitterPercent":0 "jobTimeoutMs":30000 "waybill-meta-a":"1"`)

	due := time.Now().Add(time.Hour)
	later := waybill.Options{RunAt: due, ExpireAt: due.Add(time.Hour), Metadata: map[string]string{"b": "2"}}
	must(echo.With(later).Send(t.Context(), number{}))
	has("POST", `"tenant":"acme" "waybill-meta-a":"1" "waybill-meta-b":"2" "deliverAt":`+
		string(must(json.Marshal(due.UnixMilli()))))
}

func TestASendInDoubtNamesItsID(t *testing.T) {
	options := startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if path.Base(r.URL.Path) == "batch" {
			server.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		server.ServeHTTP(w, r)
	})
	options.Timeout = time.Nanosecond
	echo := defineEcho(queueAt(options))
	_, err := echo.Send(t.Context(), number{})
	equal(t, errors.Is(err, waybill.ErrUnavailable), true)
	_, id, _ := strings.Cut(err.Error(), "with the ID ")
	equal(t, must(echo.Get(id).Status(t.Context())).State, waybill.StateWaiting)
}

func TestAContextEndsAWaitButNotItsJob(t *testing.T) {
	waybilltest.Start(t)
	run := must(defineEcho(newQueue()).Send(t.Context(), number{}))
	brief, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err := run.Result(brief)
	equal(t, errors.Is(err, context.DeadlineExceeded), true)
	status := must(run.Status(t.Context()))
	equal(t, status.State, waybill.StateWaiting)
	equal(t, status.Function, "echo")
	equal(t, status.SentAt.IsZero() || !status.EndedAt.IsZero(), false)
}

func TestAnUnknownCertificateIsRefused(t *testing.T) {
	server := httptest.NewTLSServer(http.NotFoundHandler())
	defer server.Close()
	_, err := defineEcho(queueAt(&waybill.ClientOptions{Endpoint: server.URL})).Send(t.Context(), number{})
	mentions(t, err, "cannot verify the certificate")
}

func TestAnEndpointMustNameAServer(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	for _, endpoint := range []string{server.URL + "?a", server.URL + "#", "127.0.0.1:65536"} {
		t.Run(endpoint, func(t *testing.T) {
			options := &waybill.ClientOptions{Endpoint: endpoint, Timeout: time.Second}
			_, err := defineEcho(queueAt(options)).Send(t.Context(), number{})
			mentions(t, err, "HOST:PORT")
		})
	}
}

func TestAPodKeepsToItsNamespace(t *testing.T) {
	var namespace atomic.Value
	options := startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		namespace.Store(r.Header.Get("X-Mq-Namespace"))
		server.ServeHTTP(w, r)
	})
	t.Setenv("WAYBILL_QUEUE", "staging%another")
	must(defineEcho(queueAt(options)).Send(t.Context(), number{}))
	equal(t, namespace.Load(), "staging")
}

func TestMistakesNeedNoServer(t *testing.T) {
	ctx, queue := t.Context(), queueAt(&waybill.ClientOptions{Endpoint: "ftp://nowhere"})
	echo := defineEcho(queue)
	for text, options := range map[string]waybill.Options{
		"from 0 to 9": {Priority: new(10)}, "printable": {ID: "a\nb"}, "HOST:PORT": {},
	} {
		_, err := echo.With(options).Send(ctx, number{})
		mentions(t, err, text)
	}
	loose := waybill.Declare[any, any](queue, "loose")
	_, err := loose.Send(ctx, 17)
	mentions(t, err, "a struct or a map")
	_, err = loose.Send(ctx, map[string]float64{"x": math.NaN()})
	mentions(t, err, "cannot be sent")
	mentions(t, echo.With(waybill.Options{ID: "a"}).PutSchedule(ctx, "* * * * *", number{}, nil), "leave out ID")
	mentions(t, waybill.Work(ctx, nil), "needs a queue")
	mentions(t, waybill.Work(ctx, &waybill.WorkOptions{Concurrency: -1}, queue), "1 or more")
	mentions(t, waybill.Work(ctx, nil, queue, waybill.NewQueue("other", nil)), "one client")
	defer func() { equal(t, recover() != nil, true) }()
	defineEcho(queue)
}
