package waybill

import (
	"context"
	"iter"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode/utf8"
)

const (
	outputPause     = 200 * time.Millisecond
	outputCallBytes = 256 << 10
	// With this much, the server reaches its limit, and records the gap itself.
	unsentBytesMax = 4<<20 + 1
	lastWordsWait  = 5 * time.Second
	outputWait     = 10 * time.Second
)

// Output is a part of what a job has written.
type Output struct {
	Text    string // one or more writes
	Attempt int
	First   bool // the function has begun again here, and may repeat what it wrote before
	Gap     bool // text before this part is missing
}

// Output yields what the job has written, from its start and as it arrives, until the job has
// ended. It goes on through outages. An error is the last that it yields.
func (r *Run[Result]) Output(ctx context.Context) iter.Seq2[Output, error] {
	return func(yield func(Output, error) bool) {
		client := r.queue.client
		path := r.queue.jobPath(r.id) + "/output?waitMs=" + strconv.Itoa(int(outputWait.Milliseconds()))
		err := r.arrive(ctx, time.Time{})
		for after := ""; err == nil; {
			var page struct {
				Parts []Output
				Next  string
				Ended bool
			}
			call := request{method: http.MethodGet, path: path + "&after=" + after, wait: outputWait}
			err = client.persist(ctx, func() error { return client.try(ctx, call, &page) })
			for _, part := range page.Parts {
				if !yield(part, nil) {
					return
				}
			}
			if page.Ended {
				return
			}
			after = url.QueryEscape(page.Next)
		}
		yield(Output{}, r.explain(err))
	}
}

// outputBuffer has the text of one delivery that the server has not got yet.
type outputBuffer struct {
	mu       sync.Mutex
	unsent   []byte
	isClosed bool
	// These are made at the first write.
	ended   chan struct{} // closed when the function has returned
	stopped chan struct{} // closed when the sender has returned
	written chan struct{}
	abandon context.CancelFunc
}

// Write adds text to the job's output, which [Run.Output] and the console show. It never waits or
// fails, so a Job can be the writer of a logger or a command. An attempt keeps its first 4 MiB.
func (j *Job) Write(text []byte) (int, error) {
	out := &j.output
	out.mu.Lock()
	defer out.mu.Unlock()
	if j.delivery == nil || out.isClosed {
		return len(text), nil
	}
	if out.ended == nil {
		out.ended, out.stopped = make(chan struct{}), make(chan struct{})
		out.written = make(chan struct{}, 1)
		var ctx context.Context
		ctx, out.abandon = context.WithCancel(j.reporter.ctx)
		go j.sendOutput(ctx)
	}
	out.unsent = append(out.unsent, text[:min(len(text), unsentBytesMax-len(out.unsent))]...)
	out.isClosed = len(out.unsent) == unsentBytesMax
	select {
	case out.written <- struct{}{}:
	default:
	}
	return len(text), nil
}

// take returns the text of one call, and whether more can follow.
func (out *outputBuffer) take() (text string, hasMore bool) {
	out.mu.Lock()
	defer out.mu.Unlock()
	end, most := 0, min(len(out.unsent), outputCallBytes)
	// The rest of a character may come with the next write.
	for end < most && (out.isClosed || utf8.FullRune(out.unsent[end:])) {
		_, size := utf8.DecodeRune(out.unsent[end:])
		end += size
	}
	text = strings.ToValidUTF8(string(out.unsent[:end]), "\uFFFD")
	out.unsent = out.unsent[end:]
	return text, !out.isClosed || len(out.unsent) > 0
}

func (j *Job) sendOutput(ctx context.Context) {
	out, client := &j.output, j.queue.client
	defer close(out.stopped)
	path := "/leases/" + url.PathEscape(j.delivery.ReceiptHandle) + "/output"
	for from := 0; ; {
		text, hasMore := out.take()
		if text != "" {
			call := post(path, map[string]any{"from": from, "text": text})
			if err := client.persist(ctx, func() error { return client.try(ctx, call, nil) }); err != nil {
				out.mu.Lock()
				out.unsent, out.isClosed = nil, true
				out.mu.Unlock()
				client.logger().Warn("waybill: some output is not kept", "job", j.ID, "error", err)
				return
			}
			from += len(text)
		}
		if !hasMore {
			return
		}
		if text == "" {
			select {
			case <-out.written:
			case <-out.ended:
			}
		} else if len(text) < outputCallBytes {
			select {
			case <-time.After(outputPause):
			case <-out.ended:
			}
		}
	}
}

// finish waits briefly for the last text, since the server takes none after the job's end.
func (out *outputBuffer) finish() {
	out.mu.Lock()
	out.isClosed = true
	ended := out.ended
	out.mu.Unlock()
	if ended == nil {
		return
	}
	close(ended)
	defer out.abandon()
	select {
	case <-out.stopped:
	case <-time.After(lastWordsWait):
	}
}
