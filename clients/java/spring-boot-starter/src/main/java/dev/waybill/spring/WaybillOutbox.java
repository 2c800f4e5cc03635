package dev.waybill.spring;

import dev.waybill.Call;
import dev.waybill.Run;
import java.sql.Connection;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Sends jobs in the current transaction of a PostgreSQL database. */
public final class WaybillOutbox {
  private final JdbcTemplate jdbc;

  /** An application with one data source has such a bean already. */
  public WaybillOutbox(DataSource dataSource) {
    jdbc = new JdbcTemplate(dataSource);
  }

  /**
   * Sends a job that exists if and only if the transaction commits.
   *
   * @throws IllegalTransactionStateException outside a transaction of this data source
   */
  public <R> Run<R> send(Call<R> call) {
    return jdbc.execute(
        (Connection connection) -> {
          // Without this check, a job would commit at once, or never.
          if (!TransactionSynchronizationManager.isActualTransactionActive()
              || connection.getAutoCommit()) {
            throw new IllegalTransactionStateException(
                "the outbox's data source has no transaction; add @Transactional, or use"
                    + " call.send()");
          }
          return call.sendIn(connection);
        });
  }
}
