package waybill

import (
	"context"
	"errors"
	"net/http"
	"runtime"
	"sync"
	"time"
)

const (
	batchEntries = 1000
	batchBytes   = 1 << 20
	// A slow broker must not hold up the calls that other brokers could answer.
	batchPatience = 500 * time.Millisecond
)

// answer is the outcome of one entry of a batch.
type answer[Value any] struct {
	value Value
	err   error
}

type entry[Item, Value any] struct {
	ctx    context.Context
	item   Item
	size   int
	answer chan answer[Value]
}

// batcher combines the calls that are made while a request is in flight. A lone call is not
// delayed. Each entry has a goroutine that waits for it, which bounds their number.
type batcher[Item, Value any] struct {
	// submit makes one request, and returns an answer for each item.
	submit func(items []Item) ([]answer[Value], error)
	// patience is the longest wait of the next request for the one in flight.
	patience time.Duration

	mu      sync.Mutex
	entries []entry[Item, Value]
	isBusy  bool
}

// try makes one try, which may still take effect after the context has ended.
func (b *batcher[Item, Value]) try(ctx context.Context, item Item, size int) (Value, error) {
	own := entry[Item, Value]{ctx, item, size, make(chan answer[Value], 1)}
	b.mu.Lock()
	b.entries = append(b.entries, own)
	if !b.isBusy {
		b.isBusy = true
		go b.flush()
	}
	b.mu.Unlock()
	select {
	case answer := <-own.answer:
		return answer.value, answer.err
	case <-ctx.Done():
		var none Value
		return none, ctx.Err()
	}
}

func (b *batcher[Item, Value]) flush() {
	for {
		// The callers that the last response has resumed get the chance to join the next request.
		runtime.Gosched()
		batch := b.take()
		if len(batch) == 0 {
			return
		}
		done := make(chan struct{})
		go func() {
			defer close(done)
			b.request(batch)
		}()
		select {
		case <-done:
		case <-time.After(b.patience):
		}
	}
}

func (b *batcher[Item, Value]) take() (batch []entry[Item, Value]) {
	b.mu.Lock()
	defer b.mu.Unlock()
	size := 0
	for len(b.entries) > 0 && len(batch) < batchEntries {
		next := b.entries[0]
		if next.ctx.Err() == nil {
			size += next.size
			if size > batchBytes && len(batch) > 0 {
				break
			}
			batch = append(batch, next)
		}
		b.entries = b.entries[1:]
	}
	if len(b.entries) == 0 {
		b.entries = nil
	}
	b.isBusy = len(batch) > 0
	return batch
}

func (b *batcher[Item, Value]) request(batch []entry[Item, Value]) {
	items := make([]Item, len(batch))
	for index, entry := range batch {
		items[index] = entry.item
	}
	answers, err := b.submit(items)
	if hasStatus(err, http.StatusRequestEntityTooLarge) && len(batch) > 1 {
		// A proxy may allow smaller requests than the server does.
		b.request(batch[:len(batch)/2])
		b.request(batch[len(batch)/2:])
		return
	}
	if err == nil && len(answers) != len(batch) {
		err = &outage{cause: errors.New("a response lacks entries; check the endpoint")}
	}
	for index, entry := range batch {
		if err != nil {
			entry.answer <- answer[Value]{err: err}
		} else {
			entry.answer <- answers[index]
		}
	}
}
