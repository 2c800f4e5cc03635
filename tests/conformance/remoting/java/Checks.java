import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.*;

/** The checks that rocketmq-client 4.9 and 5 share. */
public final class Checks {
    public static void main(String[] arguments) throws Exception {
        Scene.runAll(arguments, all());
    }

    static Map<String, Scene.Check> all() {
        var all = new LinkedHashMap<String, Scene.Check>();
        all.put("reset", Checks::reset);
        all.put("rebalance", Checks::rebalance);
        all.put("retries", Checks::retries);
        all.put("orderly", Checks::orderly);
        all.put("sends", Checks::sends);
        all.put("first-send", Checks::firstSend);
        all.put("limits", Checks::limits);
        all.put("filters", Checks::filters);
        all.put("transactions", Checks::transactions);
        all.put("broadcast", Checks::broadcast);
        all.put("lite-pull", Checks::litePull);
        all.put("request-reply", Checks::requestReply);
        all.put("trace", Checks::trace);
        all.put("tools", Checks::tools);
        if (System.getenv("GUARDED") != null) all.put("rights", Rights::table);
        return all;
    }

    static void sends(Scene s) throws Exception {
        s.consumer().start();
        Scene.equal(s.producer.send(s.message("sync")).getSendStatus(), SendStatus.SEND_OK);
        var async = new CompletableFuture<SendResult>();
        s.producer.send(s.message("async"), new SendCallback() {
            public void onSuccess(SendResult result) { async.complete(result); }
            public void onException(Throwable error) { async.completeExceptionally(error); }
        });
        Scene.equal(async.get().getSendStatus(), SendStatus.SEND_OK);
        s.producer.sendOneway(s.message("one-way"));
        var batch = s.producer.send(List.of(s.message("batch0"), s.message("batch1")));
        Scene.equal(batch.getMsgId().split(",").length, 2);
        String compressed = "x".repeat(20_000);
        s.producer.send(s.message(compressed));
        var delayed = s.message("delayed");
        delayed.setDelayTimeLevel(2);
        long sent = System.currentTimeMillis();
        s.producer.send(delayed);
        Scene.expect(s.received, List.of("sync", "async", "one-way", "batch0", "batch1", compressed, "delayed"));
        Scene.equal(System.currentTimeMillis() - sent >= 5_000, true);
        var late = s.received.stream().filter(one -> Scene.body(one).equals("delayed")).findFirst().get();
        Scene.equal(List.of(late.getDelayTimeLevel(), late.getProperty("REAL_TOPIC"), late.getProperty("CLUSTER")), List.of(2, s.name, "DefaultCluster"));
    }

    static void firstSend(Scene s) throws Exception {
        var consumer = s.consumer();
        consumer.subscribe(s.name + "-new", "*");
        try {
            Scene.admin.examineTopicRouteInfo(s.name + "-new");
            throw new AssertionError("a missing topic has a route");
        } catch (org.apache.rocketmq.client.exception.MQClientException missing) {
            Scene.equal(missing.getResponseCode(), 17);
        }
        var offered = new TreeSet<String>();
        Scene.until("every broker in the default route", () -> {
            offered.clear();
            s.producer.fetchPublishMessageQueues("TBW102").forEach(queue -> offered.add(queue.getBrokerName()));
            return offered.size() == Scene.brokers.size();
        });
        s.producer.setDefaultTopicQueueNums(1);
        for (int number = 0; number < 16; number++) {
            Scene.equal(s.producer.send(new Message(s.name + "-new", "m".getBytes())).getMessageQueue().getQueueId(), 0);
        }
        // If the client's timer fetched the route after the first send, it has used only that broker.
        for (String broker : offered) {
            s.producer.send(new Message(s.name + "-new", "m".getBytes()), new MessageQueue(s.name + "-new", broker, 0));
        }
        Scene.until("a route", () -> Scene.admin.examineTopicRouteInfo(s.name + "-new").getQueueDatas().size() == Scene.brokers.size());
        consumer.start();
        Scene.expect(s.received, Collections.nCopies(16 + offered.size(), "m"));
    }

    static void limits(Scene s) throws Exception {
        var batch = new ArrayList<Message>();
        for (int number = 0; number < 3_000; number++) batch.add(s.message("m"));
        var queue = s.producer.send(batch).getMessageQueue();
        Scene.until("the batch", () -> s.producer.maxOffset(queue) == 3_000);
        var spans = Scene.admin.queryConsumeTimeSpan(s.name, s.name);
        Scene.equal(spans.stream().filter(span -> span.getMinTimeStamp() > 0).map(span -> span.getMessageQueue()).toList(), List.of(queue));
        Scene.equal(s.producer.send(new Message("BenchmarkTest", "m".getBytes())).getSendStatus(), SendStatus.SEND_OK);
    }

    static void filters(Scene s) throws Exception {
        String other = s.name + "-sql";
        Scene.createTopic(other);
        var consumer = s.consumer();
        consumer.subscribe(s.name, "t1 || t3");
        consumer.subscribe(other, MessageSelector.bySql("number > 1"));
        for (int number = 0; number < 4; number++) {
            s.sendTo(0, new Message(s.name, "t" + number, ("tag" + number).getBytes()));
            var message = new Message(other, ("sql" + number).getBytes());
            message.putUserProperty("number", "" + number);
            s.sendTo(0, message);
        }
        consumer.start();
        Scene.expect(s.received, List.of("tag1", "tag3", "sql2", "sql3"));
    }

    static void retries(Scene s) throws Exception {
        var consumer = s.consumer();
        consumer.setMaxReconsumeTimes(2);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            s.received.addAll(messages);
            context.setDelayLevelWhenNextConsume(1);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        String id = s.producer.send(new Message(s.name, "tag", "key", "bad".getBytes())).getMsgId();
        Scene.expect(s.received, List.of("bad", "bad", "bad"));
        var dead = Scene.find("%DLQ%" + s.name, "key");
        Scene.equal(List.of(dead.getMsgId(), dead.getProperty("RETRY_TOPIC"), dead.getReconsumeTimes()), List.of(id, s.name, 3));
        Scene.equal(dead.getProperty("ORIGIN_MESSAGE_ID"), ((MessageClientExt) s.received.get(0)).getOffsetMsgId());
        Scene.equal(s.received.stream().map(MessageExt::getReconsumeTimes).toList(), List.of(0, 1, 2));
        for (var one : s.received) Scene.equal(List.of(one.getTopic(), one.getMsgId()), List.of(s.name, id));
    }

    static void orderly(Scene s) throws Exception {
        for (String body : List.of("a", "bad", "b", "c")) s.sendTo(1, new Message(s.name, "tag", body, body.getBytes()));
        var consumer = s.consumer();
        consumer.setMaxReconsumeTimes(1);
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            s.received.addAll(messages);
            boolean fails = Scene.body(messages.get(0)).equals("bad");
            return fails ? ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT : ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        Scene.until("messages", () -> s.received.size() >= 5);
        Scene.find("%DLQ%" + s.name, "bad");
        Scene.equal(s.received.stream().map(Scene::body).toList(), List.of("a", "bad", "bad", "b", "c"));
    }

    static void transactions(Scene s) throws Exception {
        var producer = new TransactionMQProducer(s.name, Scene.USER);
        producer.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message message, Object state) {
                return (LocalTransactionState) state;
            }
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                // A lost decision stays undecided, so that no check can hide the loss.
                return Scene.body(message).equals("UNKNOW") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.UNKNOW;
            }
        });
        s.start(producer);
        s.consumer().start();
        for (var state : LocalTransactionState.values()) producer.sendMessageInTransaction(s.message(state.name()), state);
        Scene.expect(s.received, List.of("COMMIT_MESSAGE", "UNKNOW"));
    }

    static void broadcast(Scene s) throws Exception {
        var bodies = s.send("m", 8);
        var second = new CopyOnWriteArrayList<MessageExt>();
        for (var list : List.of(s.received, second)) {
            var consumer = s.consumer();
            // The enum's package differs between the versions.
            consumer.setMessageModel(Enum.valueOf(consumer.getMessageModel().getDeclaringClass(), "BROADCASTING"));
            consumer.setConsumeFromWhere(org.apache.rocketmq.common.consumer.ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
            consumer.registerMessageListener(Scene.into(list));
            consumer.start();
            Scene.expect(list, bodies);
        }
    }

    static void rebalance(Scene s) throws Exception {
        var other = new CopyOnWriteArrayList<MessageExt>();
        DefaultMQPushConsumer first = s.consumer(), second = s.consumer();
        second.registerMessageListener(Scene.into(other));
        first.start();
        second.start();
        Scene.until("equal shares", () -> queues(s, first) == Scene.brokers.size() && queues(s, second) == Scene.brokers.size());
        var bodies = s.send("a", 8);
        s.untilCommitted();
        Scene.equal(List.of(s.received.size(), other.size()), List.of(4, 4));
        second.shutdown();
        s.received.addAll(other);
        bodies.addAll(s.send("b", 8));
        Scene.expect(s.received, bodies);
    }

    static long queues(Scene s, DefaultMQPushConsumer consumer) throws Exception {
        var info = Scene.admin.getConsumerRunningInfo(s.name, consumer.buildMQClientId(), false);
        return info.getMqTable().keySet().stream().filter(queue -> queue.getTopic().equals(s.name)).count();
    }

    static void reset(Scene s) throws Exception {
        var bodies = s.send("m", 4);
        s.consumer().start();
        Scene.expect(s.received, bodies);
        s.received.clear();
        Scene.admin.resetOffsetByTimestamp(s.name, s.name, 1, true);
        Scene.expect(s.received, bodies);
    }

    static void litePull(Scene s) throws Exception {
        var bodies = s.send("m", 2 * Scene.brokers.size());
        var consumer = Scene.configure(new DefaultLitePullConsumer(s.name, Scene.USER), s.address);
        consumer.setAutoCommit(false);
        consumer.subscribe(s.name, "*");
        consumer.start();
        Scene.until("messages", () -> s.received.addAll(consumer.poll(500)) && s.received.size() >= bodies.size());
        Scene.expect(s.received, bodies);
        consumer.commitSync();
        s.untilCommitted();
        var first = s.received.get(0);
        consumer.seek(new MessageQueue(s.name, first.getBrokerName(), first.getQueueId()), 0);
        Scene.expect(consumer.poll(Scene.LIMIT_MS), List.of(Scene.body(first)));
    }

    static void requestReply(Scene s) throws Exception {
        var consumer = s.consumer();
        var replied = new CompletableFuture<SendResult>();
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            try {
                replied.complete(s.producer.send(MessageUtil.createReplyMessage(messages.get(0), "pong".getBytes())));
            } catch (Exception error) {
                replied.completeExceptionally(error);
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        Scene.equal(Scene.body(s.producer.request(s.message("ping"), Scene.LIMIT_MS)), "pong");
        Scene.equal(replied.get().getSendStatus(), SendStatus.SEND_OK);
    }

    static void trace(Scene s) throws Exception {
        var producer = new DefaultMQProducer(s.name, Scene.USER, true, null);
        producer.setUseTLS(s.name.contains("sidecar"));
        String id = s.start(producer).send(s.message("m")).getMsgId();
        Scene.equal(Scene.body(Scene.find("RMQ_SYS_TRACE_TOPIC", id)).startsWith("Pub"), true);
    }

    static void tools(Scene s) throws Exception {
        var consumer = s.consumer();
        consumer.start();
        var sent = s.producer.send(s.message("m"));
        Scene.expect(s.received, List.of("m"));
        var connections = Scene.admin.examineConsumerConnectionInfo(s.name);
        String client = connections.getConnectionSet().iterator().next().getClientId();
        Scene.equal(client, consumer.buildMQClientId());
        Scene.equal(connections.getSubscriptionTable().get(s.name).getSubString(), "*");
        Scene.equal(Scene.admin.fetchAllTopicList().getTopicList().contains("%RETRY%" + s.name), true);
        var result = Scene.admin.consumeMessageDirectly(s.name, client, s.name, sent.getOffsetMsgId());
        Scene.equal(result.getConsumeResult().name(), "CR_SUCCESS");
        Scene.expect(s.received, List.of("m", "m"));
        String group = s.producer.getProducerGroup();
        Scene.until("the producer", () -> Scene.admin.examineProducerConnectionInfo(group, s.name).getConnectionSet().size() == 1);
    }
}
