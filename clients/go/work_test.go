package waybill_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"net/http"
	"net/http/httptest"
	"path"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"waybill.dev/waybill"
	"waybill.dev/waybill/waybilltest"
)

type next = func(context.Context) error

type explosive struct{}

func (*explosive) UnmarshalJSON([]byte) error { panic("in the decoder") }

func TestNoJobEndsItsWorker(t *testing.T) {
	queue := newQueue()
	faults := map[string]func(*waybill.Job) (any, error){
		"runtime.Goexit":             func(*waybill.Job) (any, error) { runtime.Goexit(); return nil, nil },
		"work_test.go":               func(*waybill.Job) (any, error) { panic(nil) },
		"nil *waybill.RejectedError": func(*waybill.Job) (any, error) { return nil, (*waybill.RejectedError)(nil) },
		"nil *fs.PathError":          func(*waybill.Job) (any, error) { return nil, (*fs.PathError)(nil) },
		"without a message":          func(*waybill.Job) (any, error) { return nil, errors.New("") },
		"not valid UTF-8":            func(*waybill.Job) (any, error) { return "\xff", nil },
		"result cannot be stored":    func(*waybill.Job) (any, error) { return math.NaN(), nil },
		"outcome cannot be stored":   func(*waybill.Job) (any, error) { return nil, waybill.Snooze(math.MaxInt64) },
		"checkpoint":                 func(job *waybill.Job) (any, error) { return nil, job.Save(strings.Repeat("x", 9000)) },
		"the end": func(*waybill.Job) (any, error) {
			return nil, errors.New(strings.Repeat("\xff", 20<<20) + "the end")
		},
	}
	type fault struct{ Name string }
	faulty := waybill.Define(queue, "faulty", func(_ context.Context, job *waybill.Job, args fault) (any, error) {
		job.Progress(math.NaN(), "")
		return faults[args.Name](job)
	})
	decoding := waybill.Define(queue, "decoding", func(context.Context, *waybill.Job, explosive) (int, error) {
		return 0, nil
	})
	echo := defineEcho(queue)
	waybilltest.Start(t, queue)
	for text := range faults {
		mentions(t, failureOf(t, must(faulty.Send(t.Context(), fault{text}))), text)
	}
	mentions(t, failureOf(t, must(decoding.Send(t.Context(), explosive{}))), "in the decoder")
	equal(t, must(must(echo.Send(t.Context(), number{1})).Result(t.Context())), 1)
}

func TestAHookHearsOfTooLargeAResultBeforeItCommits(t *testing.T) {
	queue, heard := newQueue(), make(chan error, 1)
	queue.AroundJob(func(ctx context.Context, _ *waybill.Job, next func(context.Context) error) error {
		heard <- next(ctx)
		return nil
	})
	huge := waybill.Define(queue, "huge", func(context.Context, *waybill.Job, number) (string, error) {
		return strings.Repeat("x", 4<<20), nil
	})
	waybilltest.Start(t, queue)
	mentions(t, failureOf(t, must(huge.Send(t.Context(), number{}))), "over 4 MiB")
	mentions(t, <-heard, "over 4 MiB")
}

func TestNumbersAreNotRounded(t *testing.T) {
	queue := newQueue()
	type anything = map[string]any
	echo := waybill.Define(queue, "echo", func(_ context.Context, _ *waybill.Job, args anything) (any, error) {
		return args["n"], nil
	})
	waybilltest.Start(t, queue)
	run := must(echo.Send(t.Context(), anything{"n": uint64(math.MaxUint64)}))
	equal(t, fmt.Sprint(must(run.Result(t.Context()))), "18446744073709551615")
	_, err := waybill.Declare[anything, string](queue, "echo").Get(run.ID()).Result(t.Context())
	mentions(t, err, "has another type")
}

func TestHooksNestAndHideNoFailure(t *testing.T) {
	queue, refusal := newQueue(), errors.New("refused")
	type key struct{}
	for _, name := range []string{"a", "b"} {
		queue.AroundSend(func(ctx context.Context, send *waybill.Send, next next) error {
			if send.Function == "refused" {
				return refusal
			}
			send.Metadata["order"] += name
			return next(ctx)
		})
		queue.AroundJob(func(ctx context.Context, job *waybill.Job, next next) error {
			if job.Function != "echo" {
				outer, _ := ctx.Value(key{}).(string)
				_ = next(context.WithValue(ctx, key{}, outer+name))
			}
			return nil
		})
	}
	order := waybill.Define(queue, "order", func(ctx context.Context, job *waybill.Job, args number) (string, error) {
		return fmt.Sprint(job.Metadata["order"], ctx.Value(key{}), 1/args.N), nil
	})
	echo := defineEcho(queue)
	waybilltest.Start(t, queue)
	ctx := t.Context()
	equal(t, must(must(order.Send(ctx, number{1})).Result(ctx)), "abab1")
	mentions(t, failureOf(t, must(order.Send(ctx, number{0}))), "divide by zero")
	mentions(t, failureOf(t, must(echo.Send(ctx, number{}))), "must call next")
	_, err := waybill.Declare[number, int](queue, "refused").Send(ctx, number{})
	equal(t, err, refusal)
}

// resumable saves when it is stopped, and returns its attempt once it finds that checkpoint.
func resumable(queue *waybill.Queue, begun chan<- struct{}) *waybill.Function[number, string] {
	return waybill.Define(queue, "resumable", func(ctx context.Context, job *waybill.Job, _ number) (string, error) {
		var reason string
		if err := job.Checkpoint(&reason); err != nil || reason != "" {
			return fmt.Sprint(reason, job.Attempt), err
		}
		close(begun)
		<-ctx.Done()
		return "", job.Save(context.Cause(ctx))
	})
}

func TestAJobMovesWithItsCheckpointAtTheDrainTimeout(t *testing.T) {
	waybilltest.Start(t)
	queue, begun := newQueue(), make(chan struct{})
	run := must(resumable(queue, begun).Send(t.Context(), number{}))
	stop := work(t, waybill.WorkOptions{DrainTimeout: time.Millisecond}, queue)
	<-begun
	equal(t, stop(), nil)
	work(t, waybill.WorkOptions{}, queue)
	equal(t, must(run.Result(t.Context())), "shutdown1")
}

func TestAWorkerHeedsItsPodsEvents(t *testing.T) {
	var events atomic.Pointer[string]
	queue := queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if path.Base(r.URL.Path) == "sessions" {
			if text := events.Swap(nil); text != nil {
				io.WriteString(w, *text)
				return
			}
		}
		server.ServeHTTP(w, r)
	}))
	t.Setenv("WAYBILL_HEARTBEAT_TIMEOUT_MS", "3000")
	begun, ended := make(chan struct{}), make(chan error)
	run := must(resumable(queue, begun).Send(t.Context(), number{}))
	go func() { ended <- waybill.Work(t.Context(), nil, queue) }()
	<-begun
	events.Store(new("event: new\ndata: [\n\nevent: ending\ndata: {\"inMs\": 15000}\n\n"))
	equal(t, <-ended, nil)
	go func() { ended <- waybill.Work(t.Context(), nil, queue) }()
	equal(t, must(run.Result(t.Context())), "shutdown1")
	events.Store(new("event: drain\ndata: {}\n\n"))
	equal(t, <-ended, nil)
}

// With these fields, the server notices a death at once, and a freeze sooner.
func TestAStreamStatesBothItsEnds(t *testing.T) {
	seen := make(chan struct{})
	var once sync.Once
	queue := queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if path.Base(r.URL.Path) != "sessions" {
			server.ServeHTTP(w, r)
			return
		}
		once.Do(func() {
			defer close(seen)
			var terms struct {
				LocalAddress  string
				RemoteAddress string
				PingMs        int
			}
			equal(t, json.NewDecoder(r.Body).Decode(&terms), nil)
			equal(t, terms.LocalAddress, r.RemoteAddr)
			equal(t, terms.RemoteAddress, r.Host)
			equal(t, terms.PingMs, 10_000)
		})
	}))
	work(t, waybill.WorkOptions{}, queue)
	<-seen
}

func TestAWorkerWithdrawsItsSchedulesWhenItDrains(t *testing.T) {
	left := make(chan int, 1)
	queue := queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		if !strings.Contains(string(body), `"leave":true`) {
			server.ServeHTTP(w, r)
			return
		}
		response := httptest.NewRecorder()
		server.ServeHTTP(response, r)
		left <- response.Code
	}))
	ctx, drain := context.WithCancel(t.Context())
	last := waybill.Define(queue, "last", func(context.Context, *waybill.Job, number) (int, error) {
		drain()
		return <-left, nil
	})
	last.Schedule("0 0 29 2 *", number{}, nil)
	run := must(last.Send(t.Context(), number{}))
	equal(t, waybill.Work(ctx, nil, queue), nil)
	equal(t, must(run.Result(t.Context())), http.StatusOK)
}

func TestAWorkerWithOnlyStuckJobsFails(t *testing.T) {
	waybilltest.Start(t)
	queue, begun, release := newQueue(), make(chan context.Context), make(chan struct{})
	defer close(release)
	deaf := waybill.Define(queue, "deaf", func(ctx context.Context, _ *waybill.Job, _ number) (int, error) {
		begun <- ctx
		<-release
		return 0, nil
	})
	ended, options := make(chan error), &waybill.WorkOptions{StopTimeout: time.Millisecond}
	go func() { ended <- waybill.Work(t.Context(), options, queue) }()
	run := must(deaf.Send(t.Context(), number{}))
	ctx := <-begun
	equal(t, must(run.Cancel(t.Context())), true)
	mentions(t, <-ended, "only stuck jobs")
	equal(t, errors.Is(context.Cause(ctx), waybill.StopCancelled), true)
}

func TestJoins(t *testing.T) {
	queue, others := newQueue(), waybill.NewQueue("others", nil)
	invert := waybill.Define(others, "invert", func(_ context.Context, _ *waybill.Job, args number) (int, error) {
		if args.N == 0 {
			return 0, waybill.Fail(nil)
		}
		return -args.N, nil
	})
	calls := func(first, count int) (list []waybill.Call[int]) {
		for index := range count {
			list = append(list, invert.Call(number{first + index}))
		}
		return list
	}
	// It drops every error, which must not let it succeed before its children.
	careless := waybill.Define(queue, "careless", func(ctx context.Context, job *waybill.Job, _ number) (string, error) {
		many, _ := waybill.Gather(ctx, job, "many", calls(1, 1001))
		runs, _ := waybill.GatherSettled(ctx, job, "mixed", calls(0, 2))
		text := fmt.Sprint(len(many), many[max(len(many)-1, 0):])
		for _, run := range runs {
			text += " " + string(must(run.Status(ctx)).State)
		}
		return text, nil
	})
	twice := waybill.Define(queue, "twice", func(ctx context.Context, job *waybill.Job, _ number) ([]int, error) {
		if _, err := waybill.Gather(ctx, job, "same", calls(1, 1)); err != nil {
			return nil, err
		}
		return waybill.Gather(ctx, job, "same", calls(2, 1))
	})
	waybilltest.Start(t, queue, others)
	ctx := t.Context()
	equal(t, must(must(careless.Send(ctx, number{})).Result(ctx)), "1001 [-1001] failed succeeded")
	mentions(t, failureOf(t, must(twice.Send(ctx, number{}))), "rename one")
}

func TestACheckpointMayLookLikeAnEnvelope(t *testing.T) {
	queue := newQueue()
	type odd = map[string]map[string]int
	resume := waybill.Define(queue, "resume", func(_ context.Context, job *waybill.Job, args odd) (saved odd, err error) {
		if err := job.Checkpoint(&saved); err != nil || saved != nil {
			return saved, err
		}
		return nil, errors.Join(job.Save(args), waybill.Snooze(0))
	})
	waybilltest.Start(t, queue)
	value := odd{"$waybill": {"a": 1}, "value": {"b": 2}}
	equal(t, fmt.Sprint(must(must(resume.Send(t.Context(), value)).Result(t.Context()))), fmt.Sprint(value))
}

func TestAJobOfATestNeedsNoServer(t *testing.T) {
	job, step := &waybill.Job{}, 7
	equal(t, job.Checkpoint(&step), nil)
	equal(t, step, 7)
	job.Progress(0.5, "half")
	equal(t, job.Save(8), nil)
	equal(t, job.Checkpoint(&step), nil)
	equal(t, step, 8)
}
