package dev.waybill.spring;

import dev.waybill.JobFunction;
import dev.waybill.JobQueue;
import dev.waybill.Schedule;
import dev.waybill.WaybillClient;
import java.lang.reflect.Method;
import java.time.ZoneId;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Set;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.scope.ScopedProxyUtils;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.MethodIntrospector;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.annotation.AnnotationUtils;
import org.springframework.scheduling.annotation.Scheduled;

/** Finds the methods with {@link WaybillJob}, also those of lazy beans. */
final class JobMethods {
  private JobMethods() {}

  /** Makes each a handler, and returns their queues. */
  static Set<JobQueue> register(ConfigurableListableBeanFactory beans, WaybillClient client) {
    Set<JobQueue> queues = new LinkedHashSet<>();
    for (String bean : beans.getBeanNamesForType(Object.class)) {
      // A scoped bean also has a proxy, which stands for it.
      if (ScopedProxyUtils.isScopedTarget(bean)) {
        continue;
      }
      Class<?> type = typeOf(beans, bean);
      for (Map.Entry<Method, WaybillJob> found : find(type).entrySet()) {
        Method method = found.getKey();
        WaybillJob job = found.getValue();
        JobQueue queue = client.queue(beans.resolveEmbeddedValue(job.queue()));
        String name = beans.resolveEmbeddedValue(job.name());
        JobFunction<?, Object> function =
            new JobMethod(beans.getBean(bean), type, method)
                .handle(queue, name.isEmpty() ? method.getName() : name);
        String cron = beans.resolveEmbeddedValue(job.cron());
        if (!cron.isEmpty() && !cron.equals(Scheduled.CRON_DISABLED)) {
          ZoneId zone = ZoneId.of(beans.resolveEmbeddedValue(job.timezone()));
          queue.schedule(Schedule.cron(cron, function.call(null)).timezone(zone));
        }
        queues.add(queue);
      }
    }
    return queues;
  }

  /** The proxy of a scoped bean may have only its interfaces, which lack the annotations. */
  private static Class<?> typeOf(ConfigurableListableBeanFactory beans, String bean) {
    String target = ScopedProxyUtils.getTargetBeanName(bean);
    return AutoProxyUtils.determineTargetClass(beans, beans.containsBean(target) ? target : bean);
  }

  private static Map<Method, WaybillJob> find(Class<?> type) {
    // Spring's own beans have no jobs, and their methods may name classes that are absent.
    if (type == null
        || type.getName().startsWith("org.springframework.")
        || !AnnotationUtils.isCandidateClass(type, WaybillJob.class)) {
      return Map.of();
    }
    MethodIntrospector.MetadataLookup<WaybillJob> lookup =
        method -> AnnotatedElementUtils.findMergedAnnotation(method, WaybillJob.class);
    return MethodIntrospector.selectMethods(type, lookup);
  }
}
