package waybill_test

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"waybill.dev/waybill"
)

// deafWriter loses the pings of a stream.
type deafWriter struct{ http.ResponseWriter }

func (w deafWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w deafWriter) Write(data []byte) (int, error) {
	_, err := io.WriteString(w.ResponseWriter, strings.ReplaceAll(string(data), "ping", "lost"))
	return len(data), err
}

func TestABusyWorkerOpensItsNextStreamWithoutAPing(t *testing.T) {
	var streams, open atomic.Int64
	overlaps := make(chan bool, 1)
	queue := queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if path.Base(r.URL.Path) == "sessions" {
			isOverlap := open.Add(1) > 1
			defer open.Add(-1)
			if streams.Add(1) == 2 {
				overlaps <- isOverlap
			}
			w = deafWriter{w}
		}
		server.ServeHTTP(w, r)
	}))
	long := waybill.Define(queue, "long", func(context.Context, *waybill.Job, number) (bool, error) {
		return <-overlaps, nil
	})
	run := must(long.Send(t.Context(), number{}))
	work(t, waybill.WorkOptions{}, queue)
	equal(t, must(run.Result(t.Context())), true)
}

func TestABrokenConnectionEndsTheIdleOnes(t *testing.T) {
	const callers = 4
	var arrived sync.WaitGroup
	arrived.Add(callers)
	var isDropped atomic.Bool
	var old sync.Map
	var wasted atomic.Int64
	echo := defineEcho(queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if !isDropped.Load() {
			old.Store(r.RemoteAddr, true)
			arrived.Done()
			arrived.Wait()
		} else if _, isOld := old.Load(r.RemoteAddr); isOld {
			wasted.Add(1)
			panic(http.ErrAbortHandler)
		}
		server.ServeHTTP(w, r)
	})))
	var calls sync.WaitGroup
	for range callers {
		calls.Go(func() { echo.Get("none").Status(t.Context()) })
	}
	calls.Wait()
	isDropped.Store(true)
	must(echo.Send(t.Context(), number{}))
	equal(t, wasted.Load(), 1)
}

func TestAGatewaysResponseIsNeitherASuccessNorAnOldServer(t *testing.T) {
	var tries atomic.Int64
	queue := queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.Method != http.MethodDelete {
			server.ServeHTTP(w, r)
			return
		}
		switch tries.Add(1) {
		case 1:
			io.WriteString(w, "<html>Under maintenance")
		case 2:
			http.Error(w, `{"error": {"code": "NoBackend"}}`, http.StatusServiceUnavailable)
		default:
			server.ServeHTTP(w, r)
		}
	}))
	equal(t, queue.DeleteSchedule(t.Context(), "nightly"), nil)
	equal(t, tries.Load(), 3)
}

func TestASaveThatOutlastsItsWorkerReturnsTheStop(t *testing.T) {
	saving, saved := make(chan struct{}), make(chan error)
	onSave := sync.OnceFunc(func() { close(saving) })
	queue := queueAt(startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if path.Base(r.URL.Path) == "extend" {
			onSave()
			panic(http.ErrAbortHandler)
		}
		server.ServeHTTP(w, r)
	}))
	saver := waybill.Define(queue, "saver", func(_ context.Context, job *waybill.Job, _ number) (int, error) {
		saved <- job.Save(1)
		return 0, nil
	})
	must(saver.Send(t.Context(), number{}))
	stop := work(t, waybill.WorkOptions{DrainTimeout: time.Millisecond, StopTimeout: time.Millisecond}, queue)
	<-saving
	equal(t, stop(), nil)
	equal(t, <-saved, error(waybill.StopShutdown))
}

func TestAWorkerThatMustEndInAnOutageNamesItsFinishedJobs(t *testing.T) {
	for name, hasRunningJob := range map[string]bool{"alone": false, "beside a running job": true} {
		t.Run(name, func(t *testing.T) {
			options := startProxy(t, func(w http.ResponseWriter, r *http.Request, server http.Handler) {
				if strings.HasPrefix(r.URL.Path, "/v1/leases/") {
					panic(http.ErrAbortHandler)
				}
				server.ServeHTTP(w, r)
			})
			file := must(os.Create(filepath.Join(t.TempDir(), "log")))
			defer file.Close()
			options.Logger = slog.New(slog.NewTextHandler(file, nil))
			queue := queueAt(options)
			var begun sync.WaitGroup
			last := waybill.Define(queue, "last", func(_ context.Context, _ *waybill.Job, args number) (int, error) {
				begun.Done()
				if args.N == 1 {
					<-t.Context().Done()
				}
				return 0, nil
			})
			begun.Add(1)
			finished := must(last.Send(t.Context(), number{}))
			if hasRunningJob {
				begun.Add(1)
				must(last.Send(t.Context(), number{1}))
			}
			stop := work(t, waybill.WorkOptions{Concurrency: 2, DrainTimeout: time.Millisecond}, queue)
			begun.Wait()
			equal(t, stop(), nil)
			log := string(must(os.ReadFile(file.Name())))
			equal(t, strings.Count(log, "has not confirmed its outcome"), 1)
			equal(t, strings.Contains(log, "job="+finished.ID()), true)
			equal(t, strings.Contains(log, "have not ended in time"), hasRunningJob)
		})
	}
}
