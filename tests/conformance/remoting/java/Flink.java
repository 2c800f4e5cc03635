import java.util.*;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.store.ReadOffsetType;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.common.sysflag.MessageSysFlag;
import org.apache.rocketmq.remoting.protocol.*;
import org.apache.rocketmq.remoting.protocol.header.EndTransactionRequestHeader;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/** The calls of Flink's source and exactly-once sink, with the client that the connector brings. */
@SuppressWarnings("deprecation")
public final class Flink {
    static final int PER_QUEUE = 40, BATCH = 4;

    public static void main(String[] arguments) throws Exception {
        var all = new LinkedHashMap<String, Scene.Check>();
        all.put("two-sources", Flink::twoSources);
        all.put("sink", Flink::sink);
        Scene.runAll(arguments, all);
    }

    /** Two jobs share a group name. The slower one fails, and is restored from its checkpoint. */
    static void twoSources(Scene s) throws Exception {
        var bodies = new ArrayList<String>();
        for (var queue : s.producer.fetchPublishMessageQueues(s.name)) {
            var batch = new ArrayList<Message>();
            while (batch.size() < PER_QUEUE) batch.add(s.message("m" + (bodies.size() + batch.size())));
            batch.forEach(message -> bodies.add(Scene.body(message)));
            s.producer.send(batch, queue);
        }
        var empty = emptyState(s);
        var quick = new Source(s, empty);
        Scene.expect(quick.read(bodies.size()), bodies);
        var slow = new Source(s, empty);
        slow.read(bodies.size() / 4);
        var checkpoint = slow.snapshot();
        quick.commit(quick.snapshot());
        Scene.expect(slow.read(bodies.size()), bodies);
        slow.consumer.shutdown();

        var restored = new Source(s, checkpoint);
        restored.read(bodies.size() / 2);
        restored.commit(restored.snapshot());
        quick.commit(quick.snapshot());
        Scene.expect(restored.read(bodies.size()), bodies);
    }

    /** A job fails while it commits. After the restore, it commits its whole checkpoint again. */
    static void sink(Scene s) throws Exception {
        var writer = s.start(new TransactionMQProducer(s.name, Scene.USER));
        var bodies = new ArrayList<String>();
        var checkpoint = new ArrayList<SendResult>();
        for (int number = 0; number < 24; number++) {
            bodies.add("m" + number);
            checkpoint.add(write(s, writer, "m" + number));
        }
        Scene.equal((int) checkpoint.stream().map(sent -> sent.getMessageQueue().getBrokerName()).distinct().count(), Scene.brokers.size());
        write(s, writer, "after the checkpoint");
        // Apache would deliver a message again for each repeated commit.
        if (!s.name.contains("apache")) commit(s, checkpoint.subList(0, 12));
        writer.shutdown();
        commit(s, checkpoint);
        Scene.expect(new Source(s, emptyState(s)).read(bodies.size()), bodies);
        long stored = 0;
        for (var queue : s.producer.fetchPublishMessageQueues(s.name)) stored += s.producer.maxOffset(queue);
        Scene.equal(stored, (long) bodies.size());
    }

    static SendResult write(Scene s, DefaultMQProducer writer, String body) throws Exception {
        var half = s.message(body);
        Map.of("TRAN_MSG", "true", "PGROUP", s.name, "CHECK_IMMUNITY_TIME_IN_SECONDS", "900")
            .forEach((name, value) -> MessageAccessor.putProperty(half, name, value));
        return writer.send(half);
    }

    /** Commits with a new producer. It never sends, so it knows no broker. */
    static void commit(Scene s, List<SendResult> halves) throws Exception {
        var committer = Scene.configure(new TransactionMQProducer(s.name, Scene.USER), s.address);
        committer.start();
        var client = committer.getDefaultMQProducerImpl().getMqClientFactory();
        // Apache's name server rejects decisions, so there the committer needs a route.
        if (s.name.contains("apache")) Scene.until("a route", () -> client.updateTopicRouteInfoFromNameServer(s.name));
        for (var half : halves) {
            var header = new EndTransactionRequestHeader();
            header.setBname(half.getMessageQueue().getBrokerName());
            header.setProducerGroup(s.name);
            header.setMsgId(half.getMsgId());
            header.setTransactionId(half.getTransactionId());
            header.setTranStateTableOffset(half.getQueueOffset());
            header.setCommitLogOffset(MessageDecoder.decodeMessageId(half.getOffsetMsgId()).getOffset());
            header.setCommitOrRollback(MessageSysFlag.TRANSACTION_COMMIT_TYPE);
            header.setFromTransactionCheck(true);
            // Without an address, the request goes to the name server.
            String address = client.findBrokerAddressInPublish(header.getBname());
            var request = RemotingCommand.createRequestCommand(RequestCode.END_TRANSACTION, header);
            var response = client.getMQClientAPIImpl().getRemotingClient().invokeSync(address, request, Scene.CALL_MS);
            if (response.getCode() != ResponseCode.SUCCESS) throw new AssertionError(response.getRemark());
        }
        committer.shutdown();
    }

    /** What a checkpoint stores: the next offsets, and the messages that the job has processed. */
    record State(Map<MessageQueue, Long> offsets, List<MessageExt> output) {
        State copy() {
            return new State(new HashMap<>(offsets), new ArrayList<>(output));
        }
    }

    /** Creates the group, and returns the state of a job that starts at the earliest offsets. */
    static State emptyState(Scene s) throws Exception {
        var group = new SubscriptionGroupConfig();
        group.setGroupName(s.name);
        for (String broker : Scene.brokers) Scene.admin.createAndUpdateSubscriptionGroupConfig(broker, group);
        var offsets = new HashMap<MessageQueue, Long>();
        for (var queue : s.producer.fetchPublishMessageQueues(s.name)) offsets.put(queue, s.producer.minOffset(queue));
        return new State(offsets, List.of());
    }

    static final class Source {
        final DefaultLitePullConsumer consumer;
        final State state;

        Source(Scene s, State start) throws Exception {
            state = start.copy();
            consumer = Scene.configure(new DefaultLitePullConsumer(s.name, Scene.USER), s.address);
            consumer.setAutoCommit(false);
            // A small buffer makes a job lag with a few messages, as it would with thousands.
            consumer.setPullBatchSize(BATCH);
            consumer.setPullThresholdForQueue(BATCH);
            // The client can lose a seek that races with a pull, so the queues are paused for it.
            consumer.assign(state.offsets.keySet());
            consumer.pause(state.offsets.keySet());
            consumer.start();
            Scene.until("a route", () -> consumer.fetchMessageQueues(s.name).containsAll(state.offsets.keySet()));
            for (var entry : state.offsets.entrySet()) consumer.seek(entry.getKey(), entry.getValue());
            consumer.resume(state.offsets.keySet());
        }

        /** Polls until the job has processed `count` messages, and returns them. */
        List<MessageExt> read(int count) {
            while (state.output.size() < count) {
                var messages = consumer.poll(Scene.LIMIT_MS);
                if (messages.isEmpty()) throw new AssertionError("got " + state.output.size() + " of " + count + " messages");
                for (var one : messages) {
                    state.offsets.put(new MessageQueue(one.getTopic(), one.getBrokerName(), one.getQueueId()), one.getQueueOffset() + 1);
                }
                state.output.addAll(messages);
            }
            return state.output;
        }

        State snapshot() {
            return state.copy();
        }

        /** Completes a checkpoint, without waiting for the client's timer to send its offsets. */
        void commit(State checkpoint) {
            var store = consumer.getOffsetStore();
            checkpoint.offsets.forEach((queue, offset) -> {
                store.updateOffset(queue, offset, true);
                store.persist(queue);
                // Waybill answers this query after the one-way commit.
                store.readOffset(queue, ReadOffsetType.READ_FROM_STORE);
            });
        }
    }
}
