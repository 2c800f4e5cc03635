package dev.waybill.spring;

import dev.waybill.Call;
import dev.waybill.Run;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import javax.sql.DataSource;
import org.springframework.jdbc.UncategorizedSQLException;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.SimpleConnectionHandle;
import org.springframework.transaction.IllegalTransactionStateException;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Sends jobs in the current transaction of a PostgreSQL database. */
public final class WaybillOutbox {
  private final JdbcTemplate jdbc;
  private final Source source;

  /** An application with one data source has such a bean already. */
  public WaybillOutbox(DataSource dataSource) {
    source = new Source(dataSource);
    jdbc = new JdbcTemplate(source.getDataSource());
  }

  /**
   * Sends a job that exists if and only if the transaction commits. In a listener that runs after
   * the transaction, the job is committed by itself.
   *
   * @throws IllegalTransactionStateException outside a transaction of this data source
   */
  public <R> Run<R> send(Call<R> call) {
    return jdbc.execute(
        (Connection connection) -> {
          // Without this check, a job would commit at once, or never.
          if (!isInTransaction(connection)) {
            throw new IllegalTransactionStateException(
                "the outbox's data source has no transaction; add @Transactional with that data"
                    + " source's manager, or use call.send()");
          }
          boolean mayCommit =
              source.isInTransaction() && !connection.getAutoCommit() && isUnwritten(connection);
          Run<R> run = call.sendIn(connection);
          if (mayCommit) {
            commitIfLate(connection);
          }
          return run;
        });
  }

  /** A pool may have auto-commit off, and the transaction may be that of another data source. */
  private boolean isInTransaction(Connection connection) throws SQLException {
    if (!TransactionSynchronizationManager.isActualTransactionActive()) {
      return false;
    }
    // Hibernate turns auto-commit on again before the listeners of its transaction run.
    if (connection.getAutoCommit()) {
      return source.isInTransaction()
          && !TransactionSynchronizationManager.isSynchronizationActive();
    }
    // A transaction of JTA belongs to no single data source, and includes this one.
    return source.isInTransaction() || !isAnyDataSourceInTransaction();
  }

  private static boolean isAnyDataSourceInTransaction() {
    return TransactionSynchronizationManager.getResourceMap().keySet().stream()
        .anyMatch(key -> key instanceof DataSource other && new Source(other).isInTransaction());
  }

  /** A listener may follow another manager's inner transaction, while this one is half done. */
  private static boolean isUnwritten(Connection connection) throws SQLException {
    try (Statement statement = connection.createStatement();
        ResultSet rows = statement.executeQuery("select txid_current_if_assigned() is null")) {
      return rows.next() && rows.getBoolean(1);
    }
  }

  /** Spring's listeners still get the connection after its commit, and nothing commits again. */
  private static void commitIfLate(Connection connection) throws SQLException {
    if (TransactionSynchronizationManager.isSynchronizationActive()) {
      TransactionSynchronizationManager.registerSynchronization(new LateCommit(connection));
    } else {
      connection.commit();
    }
  }

  /** Commits a send of {@code afterCommit}, which alone comes too late for the first callback. */
  private static final class LateCommit implements TransactionSynchronization {
    private final Connection connection;
    private boolean isLate = true;

    LateCommit(Connection connection) {
      this.connection = connection;
    }

    @Override
    public void beforeCompletion() {
      isLate = false;
    }

    @Override
    public void afterCompletion(int status) {
      try {
        if (isLate && status == STATUS_COMMITTED) {
          connection.commit();
        }
      } catch (SQLException error) {
        throw new UncategorizedSQLException("the commit of a job", null, error);
      }
    }
  }

  /** A data source as its manager sees it, since Spring tells only that one of a transaction. */
  private static final class Source extends DataSourceTransactionManager {
    private static final long serialVersionUID = 1;

    Source(DataSource dataSource) {
      super(dataSource);
    }

    boolean isInTransaction() {
      return isExistingTransaction(doGetTransaction()) || isLentByJpa();
    }

    /** A connection that JdbcTemplate has taken from the pool has a simple handle. */
    private boolean isLentByJpa() {
      Object resource = TransactionSynchronizationManager.getResource(obtainDataSource());
      return resource instanceof ConnectionHolder holder
          && holder.getConnectionHandle() != null
          && !(holder.getConnectionHandle() instanceof SimpleConnectionHandle);
    }
  }
}
