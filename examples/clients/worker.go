// A worker for long jobs. It is a push consumer, so the sidecar renews each job's lease.
//
//	go mod init example && go get github.com/apache/rocketmq-clients/golang/v5
//	waybill group create billing --update --slots 4
//	go run worker.go &
//	waybill message send --topic orders --body 90    # a job of 90 seconds
//
// Topic `orders` and group `billing` come from examples/quickstart.yaml.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

// Jobs at once. With the same number as the group's `--slots`, no job waits in a busy worker.
const threads = 4

// FAILURE has the job retried, and finally dead-lettered.
func consume(message *rmq.MessageView) rmq.ConsumerResult {
	fmt.Printf("started %s, attempt %d\n", message.GetMessageId(), message.GetDeliveryAttempt())
	seconds, err := strconv.ParseFloat(string(message.GetBody()), 64)
	if err != nil {
		log.Print(err)
		return rmq.FAILURE
	}
	time.Sleep(time.Duration(seconds * float64(time.Second))) // your work
	fmt.Println("finished", message.GetMessageId())
	return rmq.SUCCESS
}

func main() {
	stopping, release := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer release()
	// Sidecar injection sets this variable.
	endpoint := os.Getenv("ROCKETMQ_ENDPOINTS")
	if endpoint == "" {
		endpoint = "127.0.0.1:8081"
	}
	config := &rmq.Config{Endpoint: endpoint, ConsumerGroup: "billing", Credentials: &credentials.SessionCredentials{}}
	consumer, err := rmq.NewPushConsumer(config,
		rmq.WithPushAwaitDuration(10*time.Second),
		rmq.WithPushSubscriptionExpressions(map[string]*rmq.FilterExpression{"orders": rmq.SUB_ALL}),
		rmq.WithPushConsumptionThreadCount(threads),
		rmq.WithPushMessageListener(&rmq.FuncMessageListener{Consume: consume}))
	if err == nil {
		err = consumer.Start()
	}
	if err == nil {
		<-stopping.Done()
		// Give the pod a grace period that is long enough for its jobs.
		err = consumer.GracefulStop()
	}
	if err != nil {
		log.Fatal(err)
	}
}
