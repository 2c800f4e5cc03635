package shop;

import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.springframework.stereotype.Service;

/** The page's service before its move. An order `slow-N` outlasts the application. */
@Service
@RocketMQMessageListener(topic = "orders", consumerGroup = "billing", consumeThreadNumber = 2)
public class Listener implements RocketMQListener<String> {
  @Override
  public void onMessage(String order) {
    if (order.startsWith("slow")) {
      System.out.println("began " + order);
      new java.util.concurrent.CompletableFuture<>().join();
    }
    System.out.println("billed " + order);
  }
}
