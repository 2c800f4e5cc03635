package dev.waybill.spring;

import dev.waybill.Fail;
import dev.waybill.Job;
import dev.waybill.Snooze;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.beans.factory.config.SmartInstantiationAwareBeanPostProcessor;
import org.springframework.transaction.NoTransactionException;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Keeps a job's state and checkpoints in agreement with what Spring's transactions commit. */
final class JobTransactions implements SmartInstantiationAwareBeanPostProcessor {
  /** Code that has caught the wait of a join may have written on a false answer. */
  private static final class WaitGuard implements TransactionExecutionListener {
    /** Spring rolls back if this throws. */
    @Override
    public void beforeCommit(TransactionExecution transaction) {
      JobMethod.Running running = JobMethod.RUNNING.get();
      if (running != null && running.job().awaitsChildren() && !transaction.isReadOnly()) {
        throw new Snooze(Duration.ZERO);
      }
    }
  }

  private final Advisor advisor =
      new DefaultPointcutAdvisor(
          new AnnotationMatchingPointcut(null, WaybillJob.class, true),
          (MethodInterceptor) JobTransactions::invoke);

  /** Only its manager sees every transaction, also that of another bean or of a template. */
  @Override
  public Object postProcessBeforeInitialization(Object bean, String name) {
    if (bean instanceof AbstractPlatformTransactionManager manager) {
      List<TransactionExecutionListener> listeners =
          new ArrayList<>(manager.getTransactionExecutionListeners());
      listeners.addFirst(new WaitGuard());
      manager.setTransactionExecutionListeners(listeners);
    }
    return bean;
  }

  /** The last advice of a proxy runs inside its transaction. */
  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (bean instanceof Advised proxy
        && !proxy.isFrozen()
        && AopUtils.canApply(advisor, AopUtils.getTargetClass(bean))) {
      proxy.addAdvisor(advisor);
    }
    return bean;
  }

  /** A bean that injects itself gets its proxy here instead. */
  @Override
  public Object getEarlyBeanReference(Object bean, String name) {
    return postProcessAfterInitialization(bean, name);
  }

  /** A hook that refuses a job's checkpoints and joins while its work may be rolled back. */
  static void guardSaves(Job job, Callable<Object> next) throws Exception {
    job.beforeSave(
        () -> {
          if (isWriting()) {
            throw new Fail(
                "save and gather would outlive a rollback of the open transaction; commit each"
                    + " step in another bean's @Transactional method, and call them after it");
          }
        });
    next.call();
  }

  private static Object invoke(MethodInvocation invocation) throws Throwable {
    JobMethod.Running running = JobMethod.RUNNING.get();
    if (running == null) {
      return invocation.proceed();
    }
    try {
      Object result = invocation.proceed();
      // A job may call another job's method, whose result nobody stores.
      if (isWriting() && invocation.getMethod().getName().equals(running.method())) {
        running.job().checkResult(result);
      }
      return result;
    } catch (Exception error) {
      // Spring commits after a checked exception, and a stop arrives as InterruptedException.
      if (!(error instanceof RuntimeException) && running.job().stopReason().isPresent()) {
        markTransaction();
      }
      throw error;
    } finally {
      // This also holds for a manager that is no bean, and so has no guard.
      if (running.job().awaitsChildren()) {
        markTransaction();
      }
    }
  }

  private static boolean isWriting() {
    return TransactionSynchronizationManager.isActualTransactionActive()
        && !TransactionSynchronizationManager.isCurrentTransactionReadOnly();
  }

  private static void markTransaction() {
    try {
      TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
    } catch (NoTransactionException expected) {
      // The bean has its proxy for another reason.
    }
  }
}
