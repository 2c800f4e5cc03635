package dev.waybill;

import com.fasterxml.jackson.databind.JsonNode;
import java.lang.reflect.Type;
import java.util.Objects;
import java.util.function.UnaryOperator;

/**
 * A kind of job. A sender only declares it, and a worker also gives it a handler.
 *
 * @param <A> its arguments
 * @param <R> its result
 */
public final class JobFunction<A, R> {
  /** The code of a job. */
  @FunctionalInterface
  public interface Handler<A, R> {
    /** Returns the job's result. An exception fails the attempt. */
    R run(A arguments, Job job) throws Exception;
  }

  final JobQueue queue;
  private final String name;
  private final Type argumentsType;
  private final Class<R> resultType;
  private final UnaryOperator<Call<R>> defaults;

  JobFunction(
      JobQueue queue,
      String name,
      Type argumentsType,
      Class<R> resultType,
      UnaryOperator<Call<R>> defaults) {
    this.queue = queue;
    this.name = name;
    this.argumentsType = Objects.requireNonNull(argumentsType, "arguments");
    this.resultType = Objects.requireNonNull(resultType, "result");
    this.defaults = defaults;
  }

  /** Lets this process's workers run the function's jobs. Returns this function. */
  public JobFunction<A, R> handle(Handler<A, R> handler) {
    Binding<A> binding = new Binding<>(argumentsType, Objects.requireNonNull(handler, "handler"));
    if (queue.handlers.putIfAbsent(name, binding) != null) {
      throw new IllegalStateException(
          "queue " + queue.name() + " has a handler for " + name + " already; use another name");
    }
    return this;
  }

  /** Returns a copy whose calls begin with these options, as in {@code call -> call.retries(1)}. */
  public JobFunction<A, R> withDefaults(UnaryOperator<Call<R>> options) {
    return new JobFunction<>(
        queue, name, argumentsType, resultType, call -> options.apply(defaults.apply(call)));
  }

  /** Sends a job, and returns once it is stored. */
  public Run<R> send(A arguments) {
    return call(arguments).send();
  }

  /** Returns a job that is not sent yet: for options, a transaction, a join or a schedule. */
  public Call<R> call(A arguments) {
    String body = arguments == null ? "{}" : SetOrder.bodyOf(arguments);
    if (!body.startsWith("{")) {
      throw new IllegalArgumentException(
          "the arguments of " + name + " must be one object; put them into a record");
    }
    return defaults.apply(
        new Call<>(queue, resultType, Json.object().put("tag", name).put("body", body)));
  }

  /** Returns an earlier job by its id, without a call to the server. */
  public Run<R> get(String id) {
    return new Run<>(queue.remote, resultType, Checks.id(id));
  }

  /** Reads the end of a child, which has the message of its call. */
  Child<A, R> childOf(JsonNode end) {
    Run<R> run = Run.ended(queue.remote, resultType, end);
    if (!end.at("/message/tag").asText().equals(name)) {
      String advice = "use a join for each function";
      throw new Fail("child " + run.id() + " is no job of " + name + "; " + advice);
    }
    String body = end.at("/message/body").asText();
    return new Child<>(argumentsType == Void.class ? null : Json.read(body, argumentsType), run);
  }
}
