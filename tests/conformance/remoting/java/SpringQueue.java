import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.autoconfigure.RocketMQAutoConfiguration;
import org.apache.rocketmq.spring.core.*;
import org.springframework.boot.SpringApplication;
import org.springframework.context.annotation.*;

/** Listeners on job queues: one with the starter's defaults, and two with the manual's remedy. */
@Configuration(proxyBeanMethods = false)
@Import(RocketMQAutoConfiguration.class)
public class SpringQueue {
    public static class Worker implements RocketMQListener<String> {
        public void onMessage(String job) {
            System.out.println("began " + getClass().getSimpleName() + " " + job);
            if (job.equals("bad")) throw new IllegalStateException("the job fails");
        }
    }

    @RocketMQMessageListener(topic = "pulled", consumerGroup = "pulled")
    public static class Puller extends Worker {}

    @RocketMQMessageListener(topic = "popped", consumerGroup = "popped")
    public static class First extends Worker implements RocketMQPushConsumerLifecycleListener {
        public void prepareStart(DefaultMQPushConsumer consumer) {
            consumer.setClientRebalance(false);
        }
    }

    @RocketMQMessageListener(topic = "popped", consumerGroup = "popped")
    public static class Second extends First {}

    public static void main(String[] arguments) {
        new SpringApplication(SpringQueue.class, Puller.class, First.class, Second.class)
            .run("--rocketmq.name-server=" + arguments[0], "--logging.level.root=off", "--spring.main.banner-mode=off");
    }
}
