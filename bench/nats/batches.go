// NATS at its best: the ways in which a client can move many messages with few round trips.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

var (
	how   = flag.String("how", "single", "send: single, async or ingest; receive: single or batch")
	calls = flag.Int("calls", 16, "batches in flight")
	batch = flag.Int("batch", 32, "messages in a batch")
)

// publishAsync publishes a batch without waiting, and then waits for each confirmation.
func publishAsync(client jetstream.JetStream, done *atomic.Int64, more func() bool) {
	pending := make([]jetstream.PubAckFuture, *batch)
	for more() {
		for at := range pending {
			pending[at] = must(client.PublishAsync(name, body))
		}
		for _, future := range pending {
			select {
			case <-future.Ok():
			case err := <-future.Err():
				log.Fatal(err)
			}
		}
		done.Add(int64(*batch))
	}
}

// ingest uses the server's fast batch publishing, in which one response confirms a whole batch.
// The reply subject carries that protocol, and a lost message ends it.
func ingest(connection *nats.Conn, done *atomic.Int64) {
	inbox := nats.NewInbox()
	responses := must(connection.SubscribeSync(inbox + ".>"))
	prefix := fmt.Sprintf("%s.%d.%s.", inbox, *batch, server.FastBatchGapFail)
	suffix := fmt.Sprintf(".%d%s", server.FastBatchOpStart, server.FastBatchSuffix)
	later := fmt.Sprintf(".%d%s", server.FastBatchOpAppend, server.FastBatchSuffix)
	window := int64(*calls * *batch)
	for sent := int64(1); ; sent++ {
		must(0, connection.PublishRequest(name, prefix+strconv.FormatInt(sent, 10)+suffix, body))
		suffix = later
		for sent-done.Load() >= window {
			var ack server.BatchFlowAck
			response := must(responses.NextMsg(time.Minute)).Data
			if json.Unmarshal(response, &ack) != nil || ack.Type != "ack" {
				log.Fatalf("the batch has failed: %s", response)
			}
			done.Store(int64(ack.Sequence))
		}
	}
}

// ackBatch acknowledges each message, and has only the last ack confirmed. The server applies the
// acks of a connection in order, so that confirms them all.
func ackBatch(fetched <-chan jetstream.Msg) (count int64) {
	var last jetstream.Msg
	for message := range fetched {
		if last != nil {
			must(0, last.Ack())
		}
		last = message
		count++
	}
	if last != nil {
		must(0, last.DoubleAck(ctx))
	}
	return count
}
