package waybill_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"waybill.dev/waybill"
	"waybill.dev/waybill/waybilltest"
)

type hexText string

func (h hexText) MarshalText() ([]byte, error) { return []byte("ff"), nil }

type ring struct {
	*ring
	Text    string
	Hex     hexText
	Skipped string `json:"-"`
	private string
}

func TestNoStringIsChangedSilently(t *testing.T) {
	job := &waybill.Job{}
	for _, value := range []any{
		"a\xffb", &ring{Text: "\xff"}, []any{nil, [1]string{"\xff"}}, map[string]int{"\xff": 1},
		json.RawMessage("\"\xff\""),
	} {
		mentions(t, job.Save(value), "not valid UTF-8")
	}
	cycle := &ring{Text: "\ufffd" + `\ufffd`, Hex: "\xff", Skipped: "\xff", private: "\xff"}
	cycle.ring = cycle
	for _, value := range []any{"\ufffd", json.RawMessage(`"\ufffd"`), []byte{0xff}, cycle} {
		equal(t, job.Save(value), nil)
	}

	loose := waybill.Declare[any, any](queueAt(&waybill.ClientOptions{Endpoint: "ftp://nowhere"}), "loose")
	_, err := loose.Send(t.Context(), ring{Text: "\xff"})
	mentions(t, err, "not valid UTF-8")
	for _, options := range []waybill.Options{
		{UniqueKey: "\xff"}, {OrderKey: "\xff"}, {Tenant: "\xff"}, {Metadata: map[string]string{"a": "\xff"}},
	} {
		_, err := loose.With(options).Send(t.Context(), number{})
		mentions(t, err, "not valid UTF-8")
	}
}

func TestAStructThatWouldArriveEmptyIsRefused(t *testing.T) {
	type hidden struct{ id int }
	type owner struct {
		hidden
		Empty struct{}
		At    time.Time
	}
	job := &waybill.Job{}
	for _, value := range []any{
		hidden{id: 1}, &hidden{id: 1}, map[string][]hidden{"a": {{id: 1}}}, errors.New("a"),
	} {
		mentions(t, job.Save(value), "has no exported field")
	}
	for _, value := range []any{struct{}{}, hidden{}, owner{hidden: hidden{id: 1}, At: time.Now()}} {
		equal(t, job.Save(value), nil)
	}
}

func TestHalfASurrogatePairIsNotReplaced(t *testing.T) {
	type text struct{ Text string }
	const half, whole = `{"Text":"\ud83d"}`, `{"Text":"\ud83d\ude00\uFFFD"}`
	job := &waybill.Job{}
	equal(t, job.Save(json.RawMessage(half)), nil)
	mentions(t, job.Checkpoint(&text{}), "half a surrogate pair")
	equal(t, job.Checkpoint(&json.RawMessage{}), nil)

	queue := newQueue()
	waybill.Define(queue, "read", func(_ context.Context, _ *waybill.Job, args text) (string, error) {
		return args.Text, nil
	})
	waybilltest.Start(t, queue)
	ctx, read := t.Context(), waybill.Declare[json.RawMessage, string](queue, "read")
	mentions(t, failureOf(t, must(read.Send(ctx, json.RawMessage(half)))), "half a surrogate pair")
	equal(t, must(must(read.Send(ctx, json.RawMessage(whole))).Result(ctx)), "\U0001f600\ufffd")
}
