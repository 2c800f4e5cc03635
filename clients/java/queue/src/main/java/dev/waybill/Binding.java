package dev.waybill;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.exc.UnrecognizedPropertyException;
import java.util.concurrent.Callable;

/** A handler with the type of its arguments. */
record Binding<A>(Class<A> type, JobFunction.Handler<A, ?> handler) {
  private record NoArguments() {}

  /** Returns the handler's call, which throws {@link Fail} if the arguments are invalid. */
  Callable<Object> bind(String body, Job job) throws UnrecognizedPropertyException {
    try {
      Class<?> shape = type == Void.class ? NoArguments.class : type;
      Object value = Json.MAPPER.readValue(body, shape);
      if (value == null) {
        return refusal("they are null");
      }
      A arguments = type == Void.class ? null : type.cast(value);
      return () -> handler.run(arguments, job);
    } catch (UnrecognizedPropertyException error) {
      throw error;
    } catch (JsonProcessingException error) {
      return refusal(error.getMessage());
    }
  }

  private static Callable<Object> refusal(String problem) {
    return () -> {
      throw new Fail("invalid arguments: " + problem);
    };
  }
}
