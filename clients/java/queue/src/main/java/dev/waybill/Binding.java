package dev.waybill;

import com.fasterxml.jackson.core.JsonProcessingException;
import com.fasterxml.jackson.databind.JsonMappingException;
import com.fasterxml.jackson.databind.exc.MismatchedInputException;
import com.fasterxml.jackson.databind.exc.UnrecognizedPropertyException;
import java.lang.reflect.Type;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.stream.Collectors;

/** A handler with the type of its arguments. */
record Binding<A>(Type type, JobFunction.Handler<A, ?> handler) {
  private record NoArguments() {}

  /** Returns the handler's call, which throws {@link Fail} if the arguments are invalid. */
  Callable<Object> bind(String body, Job job) throws UnrecognizedPropertyException {
    try {
      Type shape = type == Void.class ? NoArguments.class : type;
      A value = Json.MAPPER.readValue(body, Json.MAPPER.constructType(shape));
      if (value == null) {
        return refusal("they are null");
      }
      return () -> handler.run(type == Void.class ? null : value, job);
    } catch (UnrecognizedPropertyException error) {
      // In a class, a getter may have state behind it, which must not be dropped.
      if (DerivedFields.isWritten(error.getReferringClass(), error.getPropertyName())) {
        String advice = "add a setter, or mark the getter with @JsonIgnore";
        return refusal(error.getPropertyName() + " has only a getter; " + advice);
      }
      throw error;
    } catch (JsonMappingException error) {
      return refusal(problemOf(error));
    } catch (JsonProcessingException error) {
      return refusal(error.getOriginalMessage());
    }
  }

  /** For a primitive, Jackson advises a setting of its own, which nobody can reach here. */
  private static String problemOf(JsonMappingException error) {
    String field =
        error.getPath().stream()
            .map(step -> Objects.toString(step.getFieldName(), String.valueOf(step.getIndex())))
            .collect(Collectors.joining("."));
    if (error instanceof MismatchedInputException mismatch
        && mismatch.getTargetType() != null
        && mismatch.getTargetType().isPrimitive()) {
      String advice = "a field that jobs may lack needs a type that can be null";
      return field + " is missing, or is no " + mismatch.getTargetType() + "; " + advice;
    }
    return (field.isEmpty() ? "" : field + ": ") + error.getOriginalMessage();
  }

  private static Callable<Object> refusal(String problem) {
    return () -> {
      throw new Fail("invalid arguments: " + problem);
    };
  }
}
