import java.io.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.message.*;

/**
 * The load of bench/remoting-clients. Reads lines of `send|pull NAMESRV SECONDS` or `wake NAMESRV ROUNDS`,
 * and answers each with lines of figures and then `done`.
 */
@SuppressWarnings("deprecation")
public final class Load {
    static final String NAME = "load";
    static final int IN_FLIGHT = 64, BATCH = 32, CALL_MS = 30_000, WARM_UP_MS = 1_000;
    static final byte[] BODY = new byte[1024];
    static final LongAdder DONE = new LongAdder(), FAILED = new LongAdder();
    static DefaultMQProducer producer;
    static DefaultMQPullConsumer consumer;

    interface Step {
        void run() throws Exception;
    }

    public static void main(String[] arguments) {
        try {
            new Random(1).nextBytes(BODY);
            var commands = new BufferedReader(new InputStreamReader(System.in));
            for (String line; (line = commands.readLine()) != null; ) {
                var words = line.split(" ");
                run(words[0], words[1], Integer.parseInt(words[2]));
                System.out.println("done");
            }
            Runtime.getRuntime().halt(0);
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    /** Has new clients each time, since a server may have been paused meanwhile. */
    static void run(String what, String address, int number) throws Exception {
        producer = new DefaultMQProducer(NAME);
        consumer = new DefaultMQPullConsumer(NAME);
        for (var client : List.of(producer, consumer)) {
            client.setNamesrvAddr(address);
            client.setMqClientApiTimeout(CALL_MS);
        }
        producer.setSendMsgTimeout(CALL_MS);
        producer.start();
        consumer.start();
        var queues = producer.fetchPublishMessageQueues(NAME);
        switch (what) {
            case "send": send(number); break;
            case "pull": measure(number, queues.stream().map(Load::puller).toList()); break;
            default: wake(queues.get(0), number);
        }
        consumer.shutdown();
        producer.shutdown();
    }

    static void send(int seconds) throws Exception {
        var slots = new Semaphore(IN_FLIGHT);
        var callback = new SendCallback() {
            public void onSuccess(SendResult result) { DONE.increment(); slots.release(); }
            public void onException(Throwable error) { FAILED.increment(); slots.release(); }
        };
        measure(seconds, List.of(() -> {
            slots.acquire();
            producer.send(new Message(NAME, BODY), callback);
        }));
        slots.acquire(IN_FLIGHT);
    }

    /** Pulls and commits, and starts again at the end of the queue. */
    static Step puller(MessageQueue queue) {
        var offset = new AtomicLong();
        return () -> {
            var result = consumer.pull(queue, "*", offset.get(), BATCH);
            if (result.getPullStatus() == PullStatus.FOUND) DONE.add(result.getMsgFoundList().size());
            consumer.getOffsetStore().updateConsumeOffsetToBroker(queue, result.getNextBeginOffset(), true);
            offset.set(result.getPullStatus() == PullStatus.NO_NEW_MSG ? result.getMinOffset() : result.getNextBeginOffset());
        };
    }

    /** Repeats each step on its own thread. Prints the counts after a warm-up and at the end. */
    static void measure(int seconds, List<Step> steps) throws Exception {
        var stop = new AtomicBoolean();
        var pool = Executors.newCachedThreadPool();
        var workers = steps.stream().map(step -> pool.submit(() -> {
            while (!stop.get()) step.run();
            return null;
        })).toList();
        for (long millis : new long[] {WARM_UP_MS, 1000L * seconds}) {
            Thread.sleep(millis);
            System.out.println("figures " + DONE.sum() + " " + FAILED.sum());
        }
        stop.set(true);
        for (var worker : workers) worker.get();
        pool.shutdown();
    }

    /** Prints the times from the start of a send until a waiting pull returns its message. */
    static void wake(MessageQueue queue, int rounds) throws Exception {
        var pool = Executors.newSingleThreadExecutor();
        long end = consumer.maxOffset(queue);
        for (int round = 0; round < rounds; round++) {
            long offset = end + round;
            var woken = pool.submit(() -> {
                var result = consumer.pullBlockIfNotFound(queue, "*", offset, BATCH);
                if (result.getPullStatus() != PullStatus.FOUND) throw new AssertionError(result);
                return System.nanoTime();
            });
            Thread.sleep(10);
            long start = System.nanoTime();
            producer.send(new Message(NAME, BODY), queue);
            System.out.println("figures " + (woken.get() - start) / 1e6);
        }
        pool.shutdown();
    }
}
