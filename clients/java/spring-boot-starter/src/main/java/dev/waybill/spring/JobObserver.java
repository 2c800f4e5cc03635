package dev.waybill.spring;

import dev.waybill.Job;
import dev.waybill.JobQueue;
import dev.waybill.Snooze;
import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import java.util.concurrent.Callable;

/** Makes each attempt an observation, from which Micrometer derives its timers and spans. */
record JobObserver(ObservationRegistry registry, String queue) implements JobQueue.Hook {
  @Override
  public void around(Job job, Callable<Object> next) throws Exception {
    Observation observation =
        Observation.createNotStarted("waybill.job", registry)
            .contextualName(job.function())
            .lowCardinalityKeyValue("queue", queue)
            .lowCardinalityKeyValue("function", job.function())
            .highCardinalityKeyValue("messaging.message.id", job.id())
            .start();
    String outcome = "succeeded";
    try (Observation.Scope scope = observation.openScope()) {
      next.call();
    } catch (Snooze snooze) {
      outcome = "snoozed";
      throw snooze;
    } catch (Exception | Error error) {
      outcome = job.stopReason().isPresent() ? "stopped" : "failed";
      observation.error(error);
      throw error;
    } finally {
      observation.lowCardinalityKeyValue("outcome", outcome).stop();
    }
  }
}
