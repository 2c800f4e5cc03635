// These tests have what is particular to Go. The kit checks the rules that all libraries share.
package waybill_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"waybill.dev/waybill"
	"waybill.dev/waybill/internal/testserver"
	"waybill.dev/waybill/waybilltest"
)

type number struct{ N int }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func equal[T comparable](t *testing.T, got, wanted T) {
	t.Helper()
	if got != wanted {
		t.Errorf("got %v, wanted %v", got, wanted)
	}
}

func mentions(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, wanted an error with %q", err, text)
	}
}

// failureOf waits for a job that must not succeed.
func failureOf[Result any](t *testing.T, run *waybill.Run[Result]) *waybill.JobFailedError {
	t.Helper()
	_, err := run.Result(t.Context())
	failed, ok := errors.AsType[*waybill.JobFailedError](err)
	if !ok {
		t.Fatalf("got %v, wanted a failed job", err)
	}
	return failed
}

func newQueue() *waybill.Queue {
	return waybill.NewQueue("q", &waybill.QueueOptions{Retries: new(0)})
}

func defineEcho(queue *waybill.Queue) *waybill.Function[number, int] {
	return waybill.Define(queue, "echo", func(_ context.Context, _ *waybill.Job, args number) (int, error) {
		return args.N, nil
	})
}

// work starts a worker. The returned function ends its context, and returns its error.
func work(t *testing.T, options waybill.WorkOptions, queue *waybill.Queue) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	var err error
	go func() {
		defer close(done)
		err = waybill.Work(ctx, &options, queue)
	}()
	stop = func() error {
		cancel()
		<-done
		return err
	}
	t.Cleanup(func() { stop() })
	return stop
}

// startProxy starts a server, and returns the options of a client whose calls pass the filter.
func startProxy(
	t *testing.T, filter func(http.ResponseWriter, *http.Request, http.Handler),
) *waybill.ClientOptions {
	server := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: waybilltest.Start(t)})
	server.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	testserver.Endpoint.Store(nil)
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// A stream's response may begin before the proxy has seen the end of its request.
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		filter(w, r, server)
	}))
	t.Cleanup(func() {
		proxy.CloseClientConnections()
		proxy.Close()
	})
	return &waybill.ClientOptions{Endpoint: proxy.URL}
}

func queueAt(options *waybill.ClientOptions) *waybill.Queue {
	return waybill.NewQueue("q", &waybill.QueueOptions{Client: waybill.NewClient(options)})
}
