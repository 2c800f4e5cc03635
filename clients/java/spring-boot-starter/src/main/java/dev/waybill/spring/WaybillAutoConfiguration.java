package dev.waybill.spring;

import dev.waybill.WaybillClient;
import javax.sql.DataSource;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnProperty;
import org.springframework.boot.autoconfigure.condition.ConditionalOnSingleCandidate;
import org.springframework.boot.context.properties.EnableConfigurationProperties;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** Gives an application a client, a worker, an outbox and a health indicator. */
@AutoConfiguration(
    afterName = {
      "org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration",
      "org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration"
    })
@EnableConfigurationProperties(WaybillProperties.class)
public final class WaybillAutoConfiguration {
  static final String TRANSACTIONS = "org.springframework.transaction.TransactionStatus";
  private static final String HEALTH = "management.health.waybill.enabled";

  WaybillAutoConfiguration() {}

  @Bean
  @ConditionalOnMissingBean
  WaybillClient waybillClient(WaybillProperties properties) {
    return properties.client();
  }

  @Bean
  WorkerLifecycle waybillWorker(
      ConfigurableApplicationContext context, WaybillClient client, WaybillProperties properties) {
    return new WorkerLifecycle(context, client, properties);
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = TRANSACTIONS)
  static class Transactions {
    @Bean
    static JobTransactions waybillJobTransactions() {
      return new JobTransactions();
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.jdbc.core.JdbcTemplate")
  @ConditionalOnSingleCandidate(DataSource.class)
  static class Outbox {
    @Bean
    @ConditionalOnMissingBean
    WaybillOutbox waybillOutbox(DataSource dataSource) {
      return new WaybillOutbox(dataSource);
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.boot.actuate.health.HealthIndicator")
  @ConditionalOnProperty(name = HEALTH, matchIfMissing = true)
  static class HealthOfBoot3 {
    @Bean
    org.springframework.boot.actuate.health.HealthIndicator waybillHealthIndicator(
        WorkerLifecycle lifecycle) {
      return () -> {
        WorkerLifecycle.Health health = lifecycle.health();
        return org.springframework.boot.actuate.health.Health.status(health.status())
            .withDetail("worker", health.worker())
            .build();
      };
    }
  }

  @Configuration(proxyBeanMethods = false)
  @ConditionalOnClass(name = "org.springframework.boot.health.contributor.HealthIndicator")
  @ConditionalOnProperty(name = HEALTH, matchIfMissing = true)
  static class HealthOfBoot4 {
    @Bean
    org.springframework.boot.health.contributor.HealthIndicator waybillHealthIndicator(
        WorkerLifecycle lifecycle) {
      return () -> {
        WorkerLifecycle.Health health = lifecycle.health();
        return org.springframework.boot.health.contributor.Health.status(health.status())
            .withDetail("worker", health.worker())
            .build();
      };
    }
  }
}
