// These tests call the functions of docs/go.md, whose blocks go_project.py puts beside them.
package main

import (
	"context"
	"database/sql"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"waybill.dev/waybill"
	"waybill.dev/waybill/waybilltest"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func TestSending(t *testing.T) {
	waybilltest.Start(t)
	must(0, remind(t.Context()))
	must(waybill.Declare[Person, string](mails, "mail").Send(t.Context(), Person{}))
}

func TestWorking(t *testing.T) {
	waybilltest.Start(t)
	worker := make(chan error)
	go func() { worker <- work() }()
	if frames := must(must(encode.Send(t.Context(), Video{3})).Result(t.Context())); frames != 3 {
		t.Error(frames)
	}
	_, err := must(encode.Send(t.Context(), Video{})).Result(t.Context())
	if err == nil || !strings.Contains(err.Error(), "the video is empty") {
		t.Error(err)
	}
	must(0, syscall.Kill(os.Getpid(), syscall.SIGTERM))
	must(0, <-worker)
}

func TestSchedules(t *testing.T) {
	endpoint := waybilltest.Start(t)
	list := func() string {
		response := must(http.Get("http://" + endpoint + "/v1/queues/greetings/schedules"))
		defer response.Body.Close()
		return string(must(io.ReadAll(response.Body)))
	}
	must(0, subscribe(t.Context(), "ada"))
	if text := list(); !strings.Contains(text, `"ada"`) || !strings.Contains(text, "0 9 * * MON") {
		t.Error(text)
	}
	must(0, unsubscribe(t.Context(), "ada"))
	if text := list(); strings.Contains(text, `"ada"`) {
		t.Error(text)
	}
}

func TestTransactions(t *testing.T) {
	waybilltest.Start(t, greetings)
	ctx, url := t.Context(), os.Getenv("DATABASE_URL")
	db := must(sql.Open("pgx", url))
	defer db.Close()
	program := os.Getenv("WAYBILL_SERVER_BINARY")
	must(db.Exec(string(must(exec.Command(program, "outbox", "sql").Output()))))
	must(db.Exec("create table users (name text)"))
	sendIn := func(end func(*sql.Tx) error, options waybill.Options) *waybill.Run[string] {
		tx := must(db.Begin())
		run := must(greet.With(options).SendTx(ctx, tx, Person{"Bob"}))
		must(0, end(tx))
		return run
	}
	other := waybill.Declare[Person, string](greetings, "other")
	must(other.With(waybill.Options{ID: "taken", Delay: time.Hour}).Send(ctx, Person{}))

	run := must(signUp(ctx, db, "Ada"))
	undone := sendIn((*sql.Tx).Rollback, waybill.Options{})
	named := sendIn((*sql.Tx).Commit, waybill.Options{ID: "bob", Retries: new(0), Tenant: "acme"})
	taken := sendIn((*sql.Tx).Commit, waybill.Options{ID: "taken"})
	keyed := sendIn((*sql.Tx).Commit, waybill.Options{UniqueKey: "bob"})

	// A job that no relay has sent is awaited, also by its id alone.
	brief, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	if _, err := greet.Get(run.ID()).Result(brief); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	// The relay exits with 1 for the row that it rejects.
	relay := exec.Command(program, "outbox", "relay", url, "--until-empty")
	if output, _ := relay.CombinedOutput(); !strings.Contains(string(output), "rejected") {
		t.Fatal(string(output))
	}
	if both := must(run.Result(ctx)) + must(named.Result(ctx)); both != "hello, Adahello, Bob" {
		t.Error(both)
	}
	_, err := taken.Cancel(ctx)
	if rejected, ok := errors.AsType[*waybill.RejectedError](err); !ok || rejected.Code != "KEY_CONFLICT" {
		t.Error(err)
	}
	if _, err := keyed.Result(ctx); err == nil || keyed.ID() != "" {
		t.Error("a job with a unique key has the id", keyed.ID())
	}
	hasty := waybill.NewClient(&waybill.ClientOptions{Timeout: time.Millisecond})
	same := waybill.NewQueue("greetings", &waybill.QueueOptions{Client: hasty})
	_, err = waybill.Declare[Person, string](same, "greet").Get(undone.ID()).Status(ctx)
	if !errors.Is(err, waybill.ErrJobNotFound) {
		t.Error(err)
	}
}

func TestTracing(t *testing.T) {
	spans := tracetest.NewSpanRecorder()
	otel.SetTracerProvider(trace.NewTracerProvider(trace.WithSpanProcessor(spans)))
	addTracing(videos)
	waybilltest.Start(t, videos)
	ctx, request := otel.Tracer("test").Start(t.Context(), "request")
	must(must(film.Send(ctx, Film{[]Video{{1}}})).Result(ctx))
	names := map[string]bool{}
	for _, span := range spans.Ended() {
		names[span.Name()] = true
		isChild := span.Parent().SpanID() == request.SpanContext().SpanID()
		isRelated := span.SpanContext().TraceID() == request.SpanContext().TraceID()
		if !isRelated || isChild != (span.Name() == "film") || len(span.Events()) > 0 {
			t.Error(span.Name(), span.Parent(), span.Events())
		}
	}
	if !names["film"] || !names["encode"] {
		t.Error(names)
	}
}
