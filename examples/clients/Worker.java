import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;

/**
 * A worker for long jobs. It is a push consumer, so the sidecar renews each job's lease.
 * Needs org.apache.rocketmq:rocketmq-client-java.
 * Topic `orders` and group `billing` come from examples/quickstart.yaml.
 * Without Kubernetes: waybill group create billing --update --slots 4
 * A job of 90 seconds: waybill message send --topic orders --body 90
 */
public class Worker {
    /** Jobs at once. With the same number as the group's `--slots`, no job waits in a busy worker. */
    private static final int THREADS = 4;

    /** FAILURE or an exception has the job retried, and finally dead-lettered. */
    private static ConsumeResult consume(MessageView message) {
        System.out.println("started " + message.getMessageId() + ", attempt " + message.getDeliveryAttempt());
        double seconds = Double.parseDouble(StandardCharsets.UTF_8.decode(message.getBody()).toString());
        try {
            Thread.sleep((long) (seconds * 1000)); // your work
        } catch (InterruptedException interrupted) {
            return ConsumeResult.FAILURE;
        }
        System.out.println("finished " + message.getMessageId());
        return ConsumeResult.SUCCESS;
    }

    public static void main(String[] arguments) throws Exception {
        // Sidecar injection sets this variable.
        String endpoints = System.getenv().getOrDefault("ROCKETMQ_ENDPOINTS", "127.0.0.1:8081");
        PushConsumer consumer = ClientServiceProvider.loadService().newPushConsumerBuilder()
                .setClientConfiguration(ClientConfiguration.newBuilder().setEndpoints(endpoints).build())
                .setConsumerGroup("billing").setSubscriptionExpressions(Map.of("orders", FilterExpression.SUB_ALL))
                .setConsumptionThreadCount(THREADS).setMessageListener(Worker::consume).build();
        // This finishes the jobs that were received. Give the pod a grace period that is long enough.
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            try {
                consumer.close();
            } catch (IOException error) {
                error.printStackTrace();
            }
        }));
        Thread.currentThread().join();
    }
}
