package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"

	"waybill.dev/waybill"
)

type calls = []waybill.Call[json.RawMessage]

func echo(value json.RawMessage) arguments { return arguments{Steps: []string{}, Value: value} }

func callsInFile(script *function) (list calls, err error) {
	text, err := os.ReadFile("calls")
	for line := range strings.Lines(string(text)) {
		value, _ := json.Marshal(strings.TrimSuffix(line, "\n")) // A string always has an encoding.
		list = append(list, script.Call(echo(value)))
	}
	return list, err
}

func gatherOnce(ctx context.Context, job *waybill.Job, script *function) (any, error) {
	children, err := waybill.GatherFunc(ctx, job, "parts", script, func() (calls, error) {
		say(fields{"event": "make", "id": job.ID})
		return callsInFile(script)
	})
	pairs := [][]json.RawMessage{}
	for _, child := range children {
		result, err := child.Result(ctx)
		if err != nil {
			return nil, err
		}
		pairs = append(pairs, []json.RawMessage{child.Args.Value, result})
	}
	return pairs, err
}

func sideBySide(
	ctx context.Context, job *waybill.Job, script *function, value json.RawMessage,
) (any, error) {
	var parts [2]arguments
	if err := json.Unmarshal(value, &parts); err != nil {
		return nil, err
	}
	var results [2][]json.RawMessage
	var errs [2]error
	var group sync.WaitGroup
	for index, name := range []string{"left", "right"} {
		group.Go(func() {
			results[index], errs[index] = waybill.Gather(ctx, job, name, calls{script.Call(parts[index])})
		})
	}
	group.Wait()
	return slices.Concat(results[:]...), errors.Join(errs[:]...)
}

func careless(
	ctx context.Context, job *waybill.Job, script *function, ending json.RawMessage,
) (any, error) {
	answer := json.RawMessage(`"false"`)
	first := calls{script.Call(echo(json.RawMessage(`"true"`)))}
	if results, err := waybill.Gather(ctx, job, "first", first); err == nil {
		answer = results[0]
	}
	_, _ = waybill.Gather(ctx, job, "second", calls{script.Call(echo(answer))})
	_, _ = script.Send(ctx, echo(answer))
	_ = job.Save(checkpoint{answer})
	if string(answer) == `"false"` && string(ending) == `"fail"` {
		return nil, waybill.Fail(errors.New("a failure"))
	}
	return answer, nil
}
