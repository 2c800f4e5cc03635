package dev.waybill.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Makes a bean's method the handler of a job. The method may take one object with the job's
 * arguments and a {@link dev.waybill.Job}, and returns the result. Every attribute may have
 * placeholders.
 */
@Documented
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.METHOD)
public @interface WaybillJob {
  /** The name of the queue. */
  String queue();

  /** The name of the function. The default is that of the method. */
  String name() default "";

  /**
   * Also sends the job, without arguments, at these times. It has five fields, and no seconds. The
   * value {@code -} turns it off.
   */
  String cron() default "";

  /** The time zone of {@link #cron}. */
  String timezone() default "UTC";
}
