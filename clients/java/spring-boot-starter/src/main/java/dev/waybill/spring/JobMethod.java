package dev.waybill.spring;

import dev.waybill.Job;
import dev.waybill.JobFunction;
import dev.waybill.JobQueue;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Type;
import java.util.Arrays;
import java.util.Collection;
import java.util.List;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Future;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.BeanUtils;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.ReactiveAdapterRegistry;
import org.springframework.core.ResolvableType;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.scheduling.annotation.Async;
import org.springframework.util.ReflectionUtils;

/** Calls an annotated method through its bean's proxy, so that {@code @Transactional} applies. */
final class JobMethod {
  /** A job, and the name of the method that returns its result. */
  record Running(Job job, String method) {}

  /** The job that this thread runs. */
  static final ThreadLocal<Running> RUNNING = new ThreadLocal<>();

  private final Object bean;
  private final Method method;
  private final Type argumentsType;

  JobMethod(Object bean, Class<?> beanType, Method declared) {
    // A method of a generic base class gets its types from the bean's class.
    List<Type> others =
        Arrays.stream(declared.getGenericParameterTypes())
            .filter(type -> type != Job.class)
            .map(type -> GenericTypeResolver.resolveType(type, beanType))
            .toList();
    if (others.size() > 1 || others.stream().anyMatch(JobMethod::isPlainValue)) {
      throw new IllegalStateException(
          declared + " cannot be a job; put all its arguments into one record");
    }
    if (returnsEarly(declared)) {
      throw new IllegalStateException(
          declared + " cannot be a job, which ends when its method returns; wait for the result");
    }
    // A proxy cannot pass such a call on, and would run it on its own fields, which are all null.
    if (AopUtils.isCglibProxy(bean) && Modifier.isFinal(declared.getModifiers())) {
      throw new IllegalStateException(
          declared + " cannot be a job, because its bean has a proxy; remove final");
    }
    this.bean = bean;
    method = AopUtils.selectInvocableMethod(declared, bean.getClass());
    ReflectionUtils.makeAccessible(method);
    argumentsType = others.isEmpty() ? Void.class : others.get(0);
  }

  JobFunction<?, Object> handle(JobQueue queue, String name) {
    return queue.job(name, argumentsType, Object.class).handle(this::invoke);
  }

  private Object invoke(Object arguments, Job job) throws Exception {
    Object[] values =
        Arrays.stream(method.getParameterTypes())
            .map(type -> type == Job.class ? job : arguments)
            .toArray();
    RUNNING.set(new Running(job, method.getName()));
    try {
      return method.invoke(bean, values);
    } catch (InvocationTargetException error) {
      ReflectionUtils.rethrowException(error.getTargetException());
      throw error;
    } finally {
      RUNNING.remove();
    }
  }

  /** Arguments travel as one JSON object, which none of these types can take. */
  private static boolean isPlainValue(Type generic) {
    Class<?> type = ResolvableType.forType(generic).toClass();
    return BeanUtils.isSimpleProperty(type)
        || type.isArray()
        || Collection.class.isAssignableFrom(type);
  }

  private static boolean returnsEarly(Method method) {
    Class<?> type = method.getReturnType();
    return Future.class.isAssignableFrom(type)
        || CompletionStage.class.isAssignableFrom(type)
        || ReactiveAdapterRegistry.getSharedInstance().getAdapter(type) != null
        || AnnotatedElementUtils.hasAnnotation(method, Async.class)
        || AnnotatedElementUtils.hasAnnotation(method.getDeclaringClass(), Async.class);
  }
}
