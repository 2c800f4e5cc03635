import java.util.*;
import java.util.concurrent.*;
import java.util.stream.LongStream;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueByConfig;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;

/** Every way to read one queue: alone, and behind a quicker reader with the same group name. */
@SuppressWarnings("deprecation")
public final class Readers {
    /** A reader fetches at most three batches ahead, so most messages are left for later pulls. */
    static final int COUNT = 48, BATCH = 4;

    enum Kind {
        push,
        broadcast,
        subscribed,
        assigned,
        seeking,
        raw,
    }

    public static void main(String[] arguments) throws Exception {
        var all = new LinkedHashMap<String, Scene.Check>();
        for (Kind slow : Kind.values()) {
            all.put(slow + "-alone", s -> alone(s, slow));
            for (Kind quick : Kind.values()) all.put(slow + "-behind-" + quick, s -> behind(s, slow, quick));
        }
        Scene.runAll(arguments, all);
    }

    static void alone(Scene s, Kind kind) throws Exception {
        Scene.equal(open(s, kind, fill(s)).readTo(COUNT), upTo(COUNT));
    }

    static void behind(Scene s, Kind slowKind, Kind quickKind) throws Exception {
        var queue = fill(s);
        Reader slow = open(s, slowKind, queue), quick = open(s, quickKind, queue);
        slow.readTo(1);
        Scene.equal(quick.readTo(COUNT), upTo(COUNT));
        // The latest pull before the commit is the slow reader's.
        if (slowKind != Kind.push) slow.readTo(4 * BATCH);
        if (quickKind != Kind.broadcast) {
            Scene.until("the commit", () -> {
                quick.commit();
                return Scene.admin.examineConsumeStats(s.name, s.name).getOffsetTable().get(queue).getConsumerOffset() == COUNT;
            });
        }
        // The one difference from Apache: a push consumer skips what its group has committed.
        if (slowKind == Kind.push && quickKind != Kind.broadcast && !s.name.contains("apache")) {
            s.producer.send(s.message("last"), queue);
            var read = slow.readTo(COUNT + 1);
            Scene.equal(read.contains((long) COUNT) && read.size() < COUNT, true);
        } else {
            Scene.equal(slow.readTo(COUNT), upTo(COUNT));
        }
    }

    static List<Long> upTo(long end) {
        return LongStream.range(0, end).boxed().toList();
    }

    static MessageQueue fill(Scene s) throws Exception {
        var queue = Collections.max(s.producer.fetchPublishMessageQueues(s.name));
        s.producer.send(upTo(COUNT).stream().map(number -> s.message("m" + number)).toList(), queue);
        return queue;
    }

    abstract static class Reader {
        final List<Long> offsets = new ArrayList<>();
        long next;

        abstract List<MessageExt> fetch() throws Exception;

        /** Commits all that has been read. */
        abstract void commit() throws Exception;

        /** Returns all offsets that the reader has got by the time it reaches `end`. */
        List<Long> readTo(long end) throws Exception {
            for (long limit = System.nanoTime() + Scene.LIMIT_MS * 1_000_000; next < end && System.nanoTime() < limit; ) {
                for (var message : fetch()) {
                    offsets.add(message.getQueueOffset());
                    next = message.getQueueOffset() + 1;
                }
            }
            return offsets;
        }
    }

    static Reader open(Scene s, Kind kind, MessageQueue queue) throws Exception {
        // Rebalancing would give the queue to only one of two members.
        var share = new AllocateMessageQueueByConfig() {
            @Override
            public List<MessageQueue> allocate(String group, String id, List<MessageQueue> all, List<String> ids) {
                return all.stream().filter(queue::equals).toList();
            }
        };
        return switch (kind) {
            case push, broadcast -> push(s, kind, queue, share);
            case subscribed, assigned, seeking -> lite(s, kind, queue, share);
            case raw -> raw(s, queue);
        };
    }

    static Reader push(Scene s, Kind kind, MessageQueue queue, AllocateMessageQueueStrategy share) throws Exception {
        var arrived = new LinkedBlockingQueue<MessageExt>();
        var finished = new Semaphore(0);
        var consumer = s.consumer();
        consumer.setAllocateMessageQueueStrategy(share);
        consumer.setMessageModel(kind == Kind.push ? MessageModel.CLUSTERING : MessageModel.BROADCASTING);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        // Apache forgets a group's filter at each heartbeat of a member that subscribes to nothing.
        consumer.setPostSubscriptionWhenPull(s.name.contains("apache"));
        consumer.setConsumeThreadMin(1);
        consumer.setPullBatchSize(BATCH);
        consumer.setPullThresholdForQueue(BATCH);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            arrived.addAll(messages);
            finished.acquireUninterruptibly();
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return new Reader() {
            int released;

            void finish() {
                finished.release(offsets.size() - released);
                released = offsets.size();
            }

            List<MessageExt> fetch() throws Exception {
                finish();
                return Optional.ofNullable(arrived.poll(1, TimeUnit.SECONDS)).stream().toList();
            }

            void commit() {
                finish();
                consumer.getOffsetStore().persist(queue);
            }
        };
    }

    static Reader lite(Scene s, Kind kind, MessageQueue queue, AllocateMessageQueueStrategy share) throws Exception {
        var consumer = Scene.configure(new DefaultLitePullConsumer(s.name, Scene.USER), s.address);
        consumer.setAllocateMessageQueueStrategy(share);
        consumer.setAutoCommit(false);
        consumer.setPullBatchSize(BATCH);
        consumer.setPullThresholdForQueue(BATCH);
        // With more threads, the client can deliver a batch after a seek that it had fetched before.
        if (kind == Kind.seeking) consumer.setPullThreadNums(1);
        if (kind == Kind.subscribed) consumer.subscribe(s.name, "*");
        consumer.start();
        Scene.until("a route", () -> consumer.fetchMessageQueues(s.name).contains(queue));
        if (kind != Kind.subscribed) consumer.assign(List.of(queue));
        if (kind == Kind.seeking) {
            Scene.until("a first pull", () -> !consumer.poll(1_000).isEmpty());
            consumer.seek(queue, 0);
        }
        return new Reader() {
            List<MessageExt> fetch() {
                return consumer.poll(1_000);
            }

            void commit() {
                consumer.commit(Set.of(queue), true);
            }
        };
    }

    static Reader raw(Scene s, MessageQueue queue) throws Exception {
        var consumer = Scene.configure(new DefaultMQPullConsumer(s.name, Scene.USER), s.address);
        consumer.start();
        Scene.until("a route", () -> consumer.maxOffset(queue) == COUNT);
        return new Reader() {
            long offset;

            List<MessageExt> fetch() throws Exception {
                var result = consumer.pullBlockIfNotFound(queue, "*", offset, BATCH);
                offset = result.getNextBeginOffset();
                return Objects.requireNonNullElse(result.getMsgFoundList(), List.of());
            }

            void commit() throws Exception {
                consumer.getOffsetStore().updateConsumeOffsetToBroker(queue, next, false);
            }
        };
    }
}
