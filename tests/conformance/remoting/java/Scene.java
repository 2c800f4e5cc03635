import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.acl.common.*;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;
import org.apache.rocketmq.tools.command.CommandUtil;

/** One check at one name server, with a topic and a group of its own, both called `name`. */
final class Scene {
    interface Check {
        void run(Scene scene) throws Exception;
    }

    static final int CALL_MS = 30_000;
    static final long LIMIT_MS = 100_000;
    static final RPCHook USER = user("app");
    private static final AtomicInteger INSTANCES = new AtomicInteger();
    /** Every client has a dozen threads that wake on timers, so too many starve a small machine. */
    private static final int AT_ONCE = 10;
    private static final ThreadLocal<List<ClientConfig>> CLIENTS = ThreadLocal.withInitial(ArrayList::new);
    static DefaultMQAdminExt admin;
    static Set<String> brokers;

    final String address, name;
    final DefaultMQProducer producer;
    final List<MessageExt> received = new CopyOnWriteArrayList<>();

    private Scene(String address, String name) throws Exception {
        this.address = address;
        this.name = name;
        createTopic(name);
        // Not shared: concurrent route queries of one client give up after three seconds.
        producer = start(new DefaultMQProducer(name + "-sends", USER));
    }

    /** Runs all checks side by side. Arguments: a broker, then `label=address` of name servers. */
    static void runAll(String[] arguments, Map<String, Check> checks) throws Exception {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        admin = configure(new DefaultMQAdminExt(user("root"), CALL_MS), arguments[0]);
        admin.start();
        brokers = CommandUtil.fetchMasterAddrByClusterName(admin, "DefaultCluster");
        var leftOut = List.of(System.getenv().getOrDefault("LEFT_OUT", "").split(" "));
        var pool = Executors.newFixedThreadPool(AT_ONCE);
        for (var check : checks.entrySet()) {
            for (String argument : Arrays.copyOfRange(arguments, 1, arguments.length)) {
                String name = argument.split("=")[0] + "-" + check.getKey();
                if (!leftOut.contains(name)) pool.execute(() -> run(argument.split("=")[1], name, check.getValue()));
            }
        }
        pool.shutdown();
        pool.awaitTermination(1, TimeUnit.HOURS);
        Runtime.getRuntime().halt(0);
    }

    private static void run(String address, String name, Check check) {
        long start = System.nanoTime();
        try {
            check.run(new Scene(address, name));
            System.out.println("ok " + name + " (" + (System.nanoTime() - start) / 1_000_000_000 + " s)");
        } catch (Throwable error) {
            System.out.println("FAILED " + name + ": " + error);
            error.printStackTrace();
        }
        for (ClientConfig client : CLIENTS.get()) {
            new Thread(new FutureTask<>(() -> client.getClass().getMethod("shutdown").invoke(client))).start();
        }
        CLIENTS.remove();
    }

    static RPCHook user(String name) {
        return new AclClientRPCHook(new SessionCredentials(name, name + "-secret"));
    }

    static void createTopic(String topic) throws Exception {
        for (String broker : brokers) admin.createAndUpdateTopicConfig(broker, new TopicConfig(topic, 2, 2, 6));
        until("a route", () -> admin.examineTopicRouteInfo(topic).getQueueDatas().size() == brokers.size());
    }

    static <C extends ClientConfig> C configure(C client, String address) {
        CLIENTS.get().add(client);
        client.setNamesrvAddr(address);
        client.setInstanceName(ProcessHandle.current().pid() + "-" + INSTANCES.incrementAndGet());
        client.setMqClientApiTimeout(CALL_MS);
        client.setHeartbeatBrokerInterval(5_000);
        return client;
    }

    <P extends DefaultMQProducer> P start(P producer) throws Exception {
        configure(producer, address).setSendMsgTimeout(CALL_MS);
        producer.start();
        until("a connection", () -> producer.fetchPublishMessageQueues(name).size() == 2 * brokers.size());
        return producer;
    }

    DefaultMQPushConsumer consumer() throws Exception {
        var consumer = new DefaultMQPushConsumer(name, USER, new AllocateMessageQueueAveragely());
        consumer.setConsumeThreadMin(2);
        consumer.subscribe(name, "*");
        consumer.registerMessageListener(into(received));
        return configure(consumer, address);
    }

    static MessageListenerConcurrently into(List<MessageExt> list) {
        return (messages, context) -> {
            list.addAll(messages);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        };
    }

    Message message(String body) {
        return new Message(name, body.getBytes(StandardCharsets.UTF_8));
    }

    /** Sends `count` messages, spread evenly over the queues, and returns their bodies. */
    List<String> send(String prefix, int count) throws Exception {
        var bodies = new ArrayList<String>();
        for (int number = 0; number < count; number++) {
            bodies.add(prefix + number);
            sendTo(number, message(prefix + number));
        }
        return bodies;
    }

    SendResult sendTo(int queue, Message message) throws Exception {
        return producer.send(message, (queues, ignored, key) -> queues.get(queue % queues.size()), null);
    }

    /** Waits until the group has committed every message of the topic. */
    void untilCommitted() throws Exception {
        until("commits", () -> {
            var queues = admin.examineConsumeStats(name, name).getOffsetTable().values();
            return queues.size() == 2 * brokers.size()
                && queues.stream().allMatch(one -> one.getConsumerOffset() == one.getBrokerOffset());
        });
    }

    /** Waits for the first message with this key in a topic. */
    static MessageExt find(String topic, String key) throws Exception {
        Callable<List<MessageExt>> query = () -> admin.queryMessage(topic, key, 8, 0, Long.MAX_VALUE).getMessageList();
        until(key + " in " + topic, () -> !query.call().isEmpty());
        return query.call().get(0);
    }

    static String body(Message message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    /** Waits for as many messages as `bodies`, which must be exactly those. */
    static void expect(List<MessageExt> messages, List<String> bodies) throws Exception {
        until(bodies.size() + " messages", () -> messages.size() >= bodies.size());
        equal(messages.stream().map(Scene::body).sorted().toList(), bodies.stream().sorted().toList());
    }

    static void equal(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) throw new AssertionError(actual + " instead of " + expected);
    }

    static void until(String what, Callable<Boolean> condition) throws Exception {
        Exception last = null;
        for (long end = System.nanoTime() + LIMIT_MS * 1_000_000; System.nanoTime() < end; Thread.sleep(400)) {
            try {
                if (condition.call()) return;
            } catch (Exception error) {
                last = error;
            }
        }
        throw new AssertionError("timed out waiting for " + what, last);
    }
}
