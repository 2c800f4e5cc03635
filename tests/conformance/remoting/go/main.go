// Checks of rocketmq-client-go. Arguments: a broker, then `label=address` of name servers.
//
// With `member ADDRESS NAME` it is one consumer that prints its deliveries until its input ends.
package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

const limit = 100 * time.Second

var (
	background = context.Background()
	user       = primitive.Credentials{AccessKey: "app", SecretKey: "app-secret"}
	everything = consumer.MessageSelector{Type: consumer.TAG, Expression: "*"}
)

// A scene is one check at one name server. Its topic and its groups are called `name`.
type scene struct {
	address, name string
	producer      rocketmq.Producer
	received      chan string
}

type listener func(context.Context, *primitive.MessageExt) consumer.ConsumeResult

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func (s scene) producerOptions(role string) []producer.Option {
	return []producer.Option{
		producer.WithNameServer([]string{s.address}), producer.WithCredentials(user),
		producer.WithGroupName(s.name + role), producer.WithInstanceName(s.name + role),
		producer.WithSendMsgTimeout(limit), producer.WithQueueSelector(producer.NewHashQueueSelector()),
	}
}

func (s scene) consume(filter consumer.MessageSelector, listen listener, options ...consumer.Option) rocketmq.PushConsumer {
	client := must(rocketmq.NewPushConsumer(append(options,
		consumer.WithNameServer([]string{s.address}), consumer.WithCredentials(user),
		consumer.WithGroupName(s.name), consumer.WithInstance(fmt.Sprint(s.name, os.Getpid())))...))
	must(0, client.Subscribe(s.name, filter, func(call context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
		return listen(call, messages[0]), nil
	}))
	return must(client, client.Start())
}

func (s scene) record(_ context.Context, message *primitive.MessageExt) consumer.ConsumeResult {
	s.received <- string(message.Body)
	return consumer.ConsumeSuccess
}

func (s scene) message(body string) *primitive.Message {
	return primitive.NewMessage(s.name, []byte(body))
}

func (s scene) expect(ordered bool, bodies ...string) {
	var got []string
	for deadline := time.After(limit); len(got) < len(bodies); {
		select {
		case body := <-s.received:
			got = append(got, body)
		case <-deadline:
			panic(fmt.Sprintf("timed out with %.20q", got))
		}
	}
	if !ordered {
		slices.Sort(got)
		slices.Sort(bodies)
	}
	if !slices.Equal(got, bodies) {
		panic(fmt.Sprintf("%.20q instead of %.20q", got, bodies))
	}
}

func sends(s scene) {
	large := strings.Repeat("x", 20_000)
	must(s.producer.SendSync(background, s.message(large)))
	must(s.producer.SendSync(background, s.message("batch0"), s.message("batch1")))
	must(s.producer.SendSync(background, s.message("delayed").WithDelayTimeLevel(1)))
	must(0, s.producer.SendOneWay(background, s.message("one-way")))
	must(0, s.producer.SendAsync(background, func(_ context.Context, _ *primitive.SendResult, err error) {
		s.received <- fmt.Sprint("error ", err)
	}, s.message("async")))
	s.consume(everything, s.record)
	s.expect(false, large, "batch0", "batch1", "delayed", "one-way", "async", "error <nil>")
}

func orderly(filter consumer.MessageSelector) func(scene) {
	return func(s scene) {
		for _, tag := range []string{"a", "b", "c", "a"} {
			must(s.producer.SendSync(background, s.message(tag).WithTag(tag).WithShardingKey("key")))
		}
		s.consume(filter, s.record, consumer.WithConsumerOrder(true))
		s.expect(true, "a", "c", "a")
	}
}

func retries(s scene) {
	must(s.producer.SendSync(background, s.message("bad")))
	s.consume(everything, func(call context.Context, message *primitive.MessageExt) consumer.ConsumeResult {
		s.received <- fmt.Sprint(message.Topic, message.ReconsumeTimes)
		settings, _ := primitive.GetConcurrentlyCtx(call)
		settings.DelayLevelWhenNextConsume = 1
		return consumer.ConsumeRetryLater
	}, consumer.WithMaxReconsumeTimes(2))
	s.expect(true, s.name+"0", s.name+"1", s.name+"2")
}

type decider struct{}

func (decider) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	return map[string]primitive.LocalTransactionState{
		"commit": primitive.CommitMessageState, "rollback": primitive.RollbackMessageState, "check": primitive.UnkonwnState,
	}[string(message.Body)]
}

func (decider) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	if string(message.Body) == "check" {
		return primitive.CommitMessageState
	}
	return primitive.UnkonwnState
}

func transactions(s scene) {
	client := must(rocketmq.NewTransactionProducer(decider{}, s.producerOptions("-halves")...))
	must(0, client.Start())
	for _, body := range []string{"rollback", "commit", "check"} {
		must(client.SendMessageInTransaction(background, s.message(body)))
	}
	s.consume(everything, s.record)
	s.expect(false, "commit", "check")
}

func requestReply(s scene) {
	s.consume(everything, func(_ context.Context, message *primitive.MessageExt) consumer.ConsumeResult {
		reply := must(consumer.CreateReplyMessage(message, nil))
		// The client ignores the body that it is given above.
		reply.Body = []byte("pong")
		// Brokers learn of a Go requester only from its periodic heartbeat.
		for ; ; time.Sleep(time.Second) {
			if _, err := s.producer.SendSync(background, reply); err == nil {
				return consumer.ConsumeSuccess
			}
		}
	})
	s.received <- string(must(s.producer.Request(background, limit, s.message("ping"))).Body)
	s.expect(true, "pong")
}

// Only a user with PUB can send. The client hides the code of a rejected route query.
func rights(s scene) {
	for _, keys := range [][2]string{{"", ""}, {"nobody", "nobody-secret"}, {"writer", "wrong"},
		{"former", "former-secret"}, {"reader", "reader-secret"}, {"writer", "writer-secret"}} {
		client := must(rocketmq.NewProducer(append(s.producerOptions("-"+keys[1]),
			producer.WithCredentials(primitive.Credentials{AccessKey: keys[0], SecretKey: keys[1]}))...))
		must(0, client.Start())
		_, err := client.SendSync(background, primitive.NewMessage("ports-own-"+s.name, []byte("m")))
		if (err == nil) != (keys[1] == "writer-secret") {
			panic(fmt.Sprint(keys, ": ", err))
		}
	}
}

func member(s scene) {
	client := s.consume(everything, func(_ context.Context, message *primitive.MessageExt) consumer.ConsumeResult {
		time.Sleep(100 * time.Millisecond)
		fmt.Println(message.Queue.BrokerName, message.Queue.QueueId, message.QueueOffset, string(message.Body))
		if strings.HasSuffix(string(message.Body), "slow") {
			select {}
		}
		return consumer.ConsumeSuccess
	})
	must(io.Copy(io.Discard, os.Stdin))
	must(0, client.Shutdown())
}

func (s scene) run(check func(scene)) {
	defer func() {
		if failure := recover(); failure != nil {
			fmt.Printf("FAILED %s: %v\n", s.name, failure)
		}
	}()
	s.producer = must(rocketmq.NewProducer(s.producerOptions("-sends")...))
	must(0, s.producer.Start())
	check(s)
	fmt.Println("ok", s.name)
}

func main() {
	rlog.SetLogLevel("error")
	if os.Args[1] == "member" {
		member(scene{address: os.Args[2], name: os.Args[3]})
		return
	}
	checks := map[string]func(scene){}
	checks["sends"] = sends
	checks["retries"] = retries
	checks["transactions"] = transactions
	checks["request-reply"] = requestReply
	checks["orderly-tags"] = orderly(consumer.MessageSelector{Type: consumer.TAG, Expression: "a || c"})
	checks["orderly-sql"] = orderly(consumer.MessageSelector{Type: consumer.SQL92, Expression: "TAGS <> 'b'"})
	if os.Getenv("GUARDED") != "" {
		checks["rights"] = rights
	}
	var running sync.WaitGroup
	for _, argument := range os.Args[2:] {
		label, address, _ := strings.Cut(argument, "=")
		for name, check := range checks {
			if slices.Contains(strings.Fields(os.Getenv("LEFT_OUT")), label+"-"+name) {
				continue
			}
			running.Add(1)
			go func() {
				defer running.Done()
				scene{address: address, name: label + "-" + name, received: make(chan string, 100)}.run(check)
			}()
		}
	}
	running.Wait()
}
