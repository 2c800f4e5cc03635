package dev.waybill.spring;

import dev.waybill.Job;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.Advisor;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.beans.factory.config.SmartInstantiationAwareBeanPostProcessor;
import org.springframework.transaction.NoTransactionException;
import org.springframework.transaction.interceptor.TransactionAspectSupport;

/**
 * Rolls back the transaction of a stopped job. Spring commits after a checked exception, and a stop
 * arrives as {@link InterruptedException}, so half of the job's work would stay.
 */
final class StopRollback implements SmartInstantiationAwareBeanPostProcessor {
  private final Advisor advisor =
      new DefaultPointcutAdvisor(
          new AnnotationMatchingPointcut(null, WaybillJob.class, true),
          (MethodInterceptor) StopRollback::invoke);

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

  private static Object invoke(MethodInvocation invocation) throws Throwable {
    try {
      return invocation.proceed();
    } catch (Exception error) {
      Job job = JobMethod.RUNNING.get();
      boolean isChecked = !(error instanceof RuntimeException);
      if (isChecked && job != null && job.stopReason().isPresent()) {
        markTransaction();
      }
      throw error;
    }
  }

  private static void markTransaction() {
    try {
      TransactionAspectSupport.currentTransactionStatus().setRollbackOnly();
    } catch (NoTransactionException expected) {
      // The bean has its proxy for another reason.
    }
  }
}
