// NATS JetStream as a peer of bench/run: its server, and a load like that of `waybill bench`.
//
//	nats serve -port 4222 -store DIR [-sync] [-route-port 6222 -routes URL,URL]
//	nats send|receive|jobs -port 4222 -pid SERVER [-seconds 8] [-messages 100000] [-how WAY]
//
// A load prints one JSON object, with the fields of `waybill bench` that bench/run reads.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	name        = "bench"
	connections = 4
	publishers  = 64
	size        = 1024
	warmUp      = time.Second
)

var (
	port     = flag.Int("port", 4222, "port of the server on 127.0.0.1")
	store    = flag.String("store", "", "serve: directory of the streams")
	synced   = flag.Bool("sync", false, "serve: sync every write before the answer")
	pid      = flag.Int("pid", 0, "process id of the server")
	seconds  = flag.Int("seconds", 8, "send, jobs: how long to measure")
	messages = flag.Int64("messages", 100_000, "receive, jobs: size of the backlog")
	ctx      = context.Background()
	body     = make([]byte, size)
)

// For a cluster.
var (
	routePort = flag.Int("route-port", 0, "serve: port for the other servers")
	routes    = flag.String("routes", "", "serve: URLs of all those ports")
	replicas  = flag.Int("replicas", 1, "copies of the stream")
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	commands := map[string]func(){"serve": serve, "send": send, "receive": receive, "jobs": jobs}
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		log.Fatal("usage: nats serve|send|receive|jobs [options]")
	}
	must(0, flag.CommandLine.Parse(os.Args[2:]))
	commands[os.Args[1]]()
}

func serve() {
	options := &server.Options{
		Host: "127.0.0.1", Port: *port, JetStream: true, StoreDir: *store, SyncAlways: *synced,
	}
	if *routePort != 0 {
		options.ServerName = strconv.Itoa(*port)
		options.Cluster = server.ClusterOpts{Name: name, Host: "127.0.0.1", Port: *routePort}
		options.Routes = server.RoutesFromStr(*routes)
	}
	running := must(server.NewServer(options))
	running.Start()
	if !running.ReadyForConnections(time.Minute) {
		log.Fatal("the server does not start")
	}
	fmt.Println(server.VERSION)
	running.WaitForShutdown()
}

// connect returns the clients, and a new stream on files in place of the last one.
func connect() []jetstream.JetStream {
	var clients []jetstream.JetStream
	for range connections {
		address := fmt.Sprintf("nats://127.0.0.1:%d", *port)
		clients = append(clients, must(jetstream.New(must(nats.Connect(address)))))
	}
	_ = clients[0].DeleteStream(ctx, name)
	config := jetstream.StreamConfig{Name: name, Subjects: []string{name}, Replicas: *replicas}
	config.AllowBatchPublish = *how == "ingest"
	stream, err := clients[0].CreateStream(ctx, config)
	// A new cluster must elect its leader first.
	for tries := 0; err != nil && *replicas > 1 && tries < 10; tries++ {
		time.Sleep(time.Second)
		stream, err = clients[0].CreateStream(ctx, config)
	}
	must(stream, err)
	return clients
}

// publish keeps 64 confirmed sends in flight for as long as more returns true.
func publish(clients []jetstream.JetStream, done *atomic.Int64, more func() bool) {
	var workers sync.WaitGroup
	for number := range publishers {
		workers.Go(func() {
			for more() {
				must(clients[number%connections].Publish(ctx, name, body))
				done.Add(1)
			}
		})
	}
	workers.Wait()
}

func send() {
	var done atomic.Int64
	clients, forever := connect(), func() bool { return true }
	switch *how {
	case "single":
		go publish(clients, &done, forever)
	case "async":
		for range *calls {
			// One connection is fastest, since it combines the most writes.
			go publishAsync(clients[0], &done, forever)
		}
	case "ingest":
		go ingest(clients[0].Conn(), &done)
	default:
		log.Fatal("-how must be single, async or ingest")
	}
	time.Sleep(warmUp)
	measure(&done, func() { time.Sleep(time.Duration(*seconds) * time.Second) })
}

// receive fetches a backlog in batches. A message counts once its ack is confirmed.
func receive() {
	var sent, claimed, done atomic.Int64
	clients, ack := connect(), ackEach
	if *how == "batch" {
		clients, ack = clients[:1], ackBatch
	}
	durable := must(clients[0].CreateConsumer(ctx, name, jetstream.ConsumerConfig{
		Durable: name, AckPolicy: jetstream.AckExplicitPolicy, AckWait: time.Minute, MaxAckPending: -1,
	}))
	publishAsync(clients[0], &sent, func() bool { return sent.Load() < *messages })
	measure(&done, func() {
		var receivers sync.WaitGroup
		for number := range *calls {
			consumer := must(clients[number%len(clients)].Consumer(ctx, name, name))
			receivers.Go(func() {
				// A fetch that the backlog cannot fill would wait for its time-out.
				for claimed.Add(int64(*batch)) <= sent.Load() {
					fetched := must(consumer.Fetch(*batch, jetstream.FetchMaxWait(5*time.Second)))
					done.Add(ack(fetched.Messages()))
				}
			})
		}
		receivers.Wait()
	})
	if info := must(durable.Info(ctx)); info.NumPending > 0 || info.NumAckPending > 0 {
		log.Fatalf("%d messages are left, and %d acks", info.NumPending, info.NumAckPending)
	}
}

// ackEach has each ack confirmed.
func ackEach(fetched <-chan jetstream.Msg) (count int64) {
	var acks sync.WaitGroup
	for message := range fetched {
		acks.Go(func() { must(0, message.DoubleAck(ctx)) })
		count++
	}
	acks.Wait()
	return count
}

// measure prints what was done, and the server's CPU time, while wait ran.
func measure(done *atomic.Int64, wait func()) {
	count, cpu, began := done.Load(), cpuSeconds(), time.Now()
	wait()
	count = done.Load() - count
	must(0, json.NewEncoder(os.Stdout).Encode(map[string]any{
		"messages":          count,
		"messagesPerSecond": float64(count) / time.Since(began).Seconds(),
		"server":            map[string]any{"cpuSeconds": cpuSeconds() - cpu},
	}))
}

func cpuSeconds() float64 {
	stat := string(must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", *pid))))
	fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
	// Linux counts user and system time in hundredths of a second.
	return float64(must(strconv.Atoi(fields[11]))+must(strconv.Atoi(fields[12]))) / 100
}
