package beans;

import com.zaxxer.hikari.HikariDataSource;
import dev.waybill.Call;
import dev.waybill.WaybillClient;
import dev.waybill.spring.WaybillOutbox;
import java.sql.Connection;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.SingleConnectionDataSource;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Sends through pools without auto-commit. Each job's id is the name of its case. */
final class Pools {
  private static final Call<Void> CALL =
      WaybillClient.create().queue("pools").job("run", Void.class, Void.class).call(null);

  private Pools() {}

  static void sendAll(String url) throws Exception {
    // The relay creates no queue.
    CALL.send();
    try (HikariDataSource own = pool(url);
        HikariDataSource other = pool(url)) {
      within(own, () -> send(own, "own"));
      within(own, () -> send(new TransactionAwareDataSourceProxy(own), "proxy"));
      within(other, () -> send(own, "other"));
      within(
          other,
          () -> {
            new JdbcTemplate(own).execute("select 1");
            send(own, "other-after-a-query");
          });
      within(own, () -> sendAfterCommit(own, "after-commit"));
      within(own, () -> sendAfterCompletion(own, "listener"));
      within(own, () -> within(other, () -> send(own, "outer")));
      System.out.println("= rows after inner listeners: " + rowsAfterInnerListeners(own, other));

      // JPA's manager lends its connection through a handle.
      try (Connection connection = own.getConnection()) {
        TransactionSynchronizationManager.bindResource(own, new ConnectionHolder(() -> connection));
        within(other, () -> send(own, "jpa"));
        TransactionSynchronizationManager.unbindResource(own);
        connection.commit();
      }

      // Before its listeners run, Hibernate has restored the auto-commit of the pool.
      for (boolean isAutoCommit : new boolean[] {false, true}) {
        try (Connection connection = own.getConnection()) {
          connection.setAutoCommit(isAutoCommit);
          var holder = new ConnectionHolder(() -> connection);
          TransactionSynchronizationManager.bindResource(own, holder);
          within(other, () -> sendAfterCompletion(own, "jpa-listener-" + isAutoCommit));
          TransactionSynchronizationManager.unbindResource(own);
        }
      }

      // JTA's manager binds no connection.
      try (Connection connection = own.getConnection()) {
        TransactionSynchronizationManager.setActualTransactionActive(true);
        send(new SingleConnectionDataSource(connection, true), "jta");
        TransactionSynchronizationManager.clear();
        connection.commit();
      }
    }
  }

  /** The listeners of an inner transaction send, and the outer one is then rolled back. */
  private static long rowsAfterInnerListeners(DataSource own, DataSource other) {
    JdbcTemplate jdbc = new JdbcTemplate(own);
    new TransactionTemplate(new DataSourceTransactionManager(own))
        .executeWithoutResult(
            status -> {
              jdbc.update("insert into users (name) values ('undone')");
              within(other, () -> sendAfterCommit(own, "inner-commit"));
              within(other, () -> sendAfterCompletion(own, "inner-listener"));
              status.setRollbackOnly();
            });
    return jdbc.queryForObject("select count(*) from users where name = 'undone'", Long.class);
  }

  private static void sendAfterCommit(DataSource source, String id) {
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCommit() {
            send(source, id);
          }
        });
  }

  /** A {@code @TransactionalEventListener} runs in {@code afterCompletion}. */
  private static void sendAfterCompletion(DataSource source, String id) {
    TransactionSynchronizationManager.registerSynchronization(
        new TransactionSynchronization() {
          @Override
          public void afterCompletion(int status) {
            send(source, id);
          }
        });
  }

  private static void send(DataSource source, String id) {
    try {
      new WaybillOutbox(source).send(CALL.id(id));
      System.out.println("sent " + id);
    } catch (IllegalTransactionStateException error) {
      System.out.println("refused " + id);
    }
  }

  private static void within(DataSource source, Runnable work) {
    new TransactionTemplate(new DataSourceTransactionManager(source))
        .executeWithoutResult(status -> work.run());
  }

  private static HikariDataSource pool(String url) {
    HikariDataSource pool = new HikariDataSource();
    pool.setJdbcUrl(url);
    pool.setAutoCommit(false);
    pool.setMaximumPoolSize(2);
    return pool;
  }
}
