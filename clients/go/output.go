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
	outputStartBytes = 4<<20 + 4
	// It still takes this much of the end.
	outputTailBytes = 64 << 10
	// The middle of a text is dropped in steps of this length.
	outputSlackBytes = 1 << 20
	outputWait       = 10 * time.Second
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

// outputBuffer has the text of one delivery that the server has not got yet. Once the server
// has refused text, only the tail is collected, and sent at the job's end.
type outputBuffer struct {
	mu       sync.Mutex
	unsent   []byte
	isClosed bool
	// After a refusal, tailFrom counts the bytes before unsent.
	isRefused bool
	tailFrom  int
	// These are made at the first write.
	ended   chan struct{} // closed when the function has returned
	stopped chan struct{} // closed when the sender has returned
	written chan struct{}
}

// Write adds text to the job's output, which [Run.Output] and the console show. It never waits or
// fails, so a Job can be the writer of a logger or a command. Long output loses its middle.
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
		go j.sendOutput(j.reporter.ctx)
	}
	out.unsent = append(out.unsent, text...)
	out.trim(outputSlackBytes)
	select {
	case out.written <- struct{}{}:
	default:
	}
	return len(text), nil
}

// trim drops what the server would refuse, if that is more than slack bytes.
func (out *outputBuffer) trim(slack int) {
	start, end := outputStartBytes, len(out.unsent)-outputTailBytes
	if out.isRefused {
		start = 0
	}
	if end <= start+slack {
		return
	}
	for back := 1; back < utf8.UTFMax && end > start && !utf8.RuneStart(out.unsent[end]); back++ {
		end--
	}
	if out.isRefused {
		out.tailFrom += len(validText(out.unsent[:end]))
	}
	out.unsent = append(out.unsent[:start], out.unsent[end:]...)
}

func validText(bytes []byte) string { return strings.ToValidUTF8(string(bytes), "\uFFFD") }

// collectTail waits for the job's end, and returns the body of the call with its last text.
func (out *outputBuffer) collectTail(from int, refused string) map[string]any {
	out.mu.Lock()
	out.unsent = append([]byte(refused), out.unsent...)
	out.isRefused, out.tailFrom = true, from
	out.mu.Unlock()
	<-out.ended
	out.mu.Lock()
	defer out.mu.Unlock()
	out.trim(0)
	return map[string]any{"from": out.tailFrom, "text": validText(out.unsent), "tail": true}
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
	text = validText(out.unsent[:end])
	out.unsent = out.unsent[end:]
	return text, !out.isClosed || len(out.unsent) > 0
}

func (j *Job) sendOutput(ctx context.Context) {
	out, client := &j.output, j.queue.client
	defer close(out.stopped)
	path := "/leases/" + url.PathEscape(j.delivery.ReceiptHandle) + "/output"
	send := func(body map[string]any) error {
		return client.persist(ctx, func() error { return client.try(ctx, post(path, body), nil) })
	}
	for from := 0; ; {
		text, hasMore := out.take()
		if text != "" {
			if err := send(map[string]any{"from": from, "text": text}); err != nil {
				client.logger().Warn("waybill: some output is not kept", "job", j.ID, "error", err)
				_ = send(out.collectTail(from, text))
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

// finish ends the text. The channel closes when the server has all of it, or the worker ends.
// It is nil for a job that has written nothing.
func (out *outputBuffer) finish() <-chan struct{} {
	out.mu.Lock()
	defer out.mu.Unlock()
	out.isClosed = true
	if out.ended != nil {
		close(out.ended)
	}
	return out.stopped
}
