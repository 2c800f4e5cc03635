import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import dev.waybill.*;
import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;

/** The kit's probe for the Java library. ../README.md describes it. */
public class Probe {
  record Script(List<String> steps, Object value, Instant at) {}

  record Saved(Object saved) {}

  static final ObjectMapper JSON = new ObjectMapper().findAndRegisterModules();
  static final WaybillClient CLIENT = WaybillClient.create();

  public static void main(String[] words) throws Exception {
    if (words[0].equals("work")) {
      work(Integer.parseInt(words[1]), List.of(words).subList(2, words.length));
      return;
    }
    var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      print(answer(script(words[1]), JSON.readTree(line)));
    }
  }

  static JobFunction<Script, Object> script(String queue) {
    return CLIENT.queue(queue).job("script", Script.class, Object.class);
  }

  static void work(int concurrency, List<String> names) {
    String limit = System.getenv("PROBE_LIMIT");
    for (String name : names) {
      if (limit != null) {
        CLIENT.queue(name, new QueueSettings().concurrencyLimit(Integer.parseInt(limit)));
      }
      script(name).handle((script, job) -> run(script(name), script, job));
    }
    JobQueue[] queues = names.stream().map(CLIENT::queue).toArray(JobQueue[]::new);
    if (System.getenv("PROBE_CRON") != null) {
      Call<Object> tick = script(names.get(0)).call(new Script(List.of(), "tick", null));
      queues[0].schedule(Schedule.cron(System.getenv("PROBE_CRON"), tick));
    }
    Worker worker = Worker.builder(queues).concurrency(concurrency).start();
    // After SIGTERM a JVM exits with 143, unless a hook halts it.
    Runtime.getRuntime().addShutdownHook(new Thread(() -> Runtime.getRuntime().halt(end(worker))));
  }

  static int end(Worker worker) {
    worker.close();
    try {
      worker.await();
      return 0;
    } catch (WaybillException | InterruptedException error) {
      error.printStackTrace();
      return 1;
    }
  }

  static Object run(JobFunction<Script, Object> self, Script script, Job job) throws Exception {
    print(
        object()
            .put("event", "begin")
            .put("id", job.id())
            .put("attempt", job.attempt())
            .put("lastAttempt", job.isLastAttempt())
            .put("tenant", job.tenant().orElse(null))
            .put("tickMs", job.tick().map(Instant::toEpochMilli).orElse(null))
            .putPOJO("metadata", job.metadata()));
    if (job.checkpoint(Saved.class).isPresent()) {
      return job.checkpoint(Saved.class).get().saved();
    }
    for (String step : script.steps()) {
      switch (step) {
        case "save" -> job.save(new Saved(script.value()));
        case "progress" -> job.progress(0.5, "half");
        case "write" -> job.write((String) script.value());
        case "wait" -> awaitGate(job);
        case "error" -> throw new IOException("an error");
        case "crash" -> throw new OutOfMemoryError("a crash");
        case "fail" -> throw new Fail("a failure");
        case "retry-after" -> throw new RetryAfter(Duration.ofHours(1), "later");
        case "snooze" -> throw new Snooze(Duration.ofHours(1));
        default -> {
          return lastStep(self, step, script, job);
        }
      }
    }
    return script.value();
  }

  static Object lastStep(JobFunction<Script, Object> self, String step, Script script, Job job)
      throws Exception {
    return switch (step) {
      case "huge" -> "x".repeat(5_000_000);
      case "time" -> script.at().toEpochMilli();
      case "send" -> self.send(new Script(List.of(), script.value(), null)).id();
      case "gather" -> {
        List<Script> children = List.of(JSON.convertValue(script.value(), Script[].class));
        yield job.gather("parts", children.stream().map(self::call).toList());
      }
      case "gather-file" -> job.gather("parts", callsInFile(self));
      case "gather-once" -> gatherOnce(self, job);
      case "side-by-side" -> {
        Script[] children = JSON.convertValue(script.value(), Script[].class);
        var left = onThread(job, "left", self.call(children[0]));
        var right = onThread(job, "right", self.call(children[1]));
        yield List.of(left.join(), right.join());
      }
      case "careless" -> careless(self, job, script.value());
      default -> throw new Fail("unknown step " + step);
    };
  }

  static Call<Object> echo(JobFunction<Script, Object> self, Object value) {
    return self.call(new Script(List.of(), value, null));
  }

  static List<Call<Object>> callsInFile(JobFunction<Script, Object> self) throws IOException {
    return Files.readAllLines(Path.of("calls")).stream().map(line -> echo(self, line)).toList();
  }

  static Object gatherOnce(JobFunction<Script, Object> self, Job job) throws Exception {
    List<Child<Script, Object>> children =
        job.gather(
            "parts",
            self,
            () -> {
              print(object().put("event", "make").put("id", job.id()));
              return callsInFile(self);
            });
    return children.stream().map(it -> List.of(it.arguments().value(), it.result())).toList();
  }

  static CompletableFuture<Object> onThread(Job job, String name, Call<Object> call) {
    return CompletableFuture.supplyAsync(
        () -> job.gather(name, List.of(call)).get(0), Thread::startVirtualThread);
  }

  static Object careless(JobFunction<Script, Object> self, Job job, Object ending) {
    Object[] answer = {"false"};
    ignoreErrors(() -> answer[0] = job.gather("first", List.of(echo(self, "true"))).get(0));
    ignoreErrors(() -> job.gather("second", List.of(echo(self, answer[0]))));
    ignoreErrors(() -> echo(self, answer[0]).send());
    ignoreErrors(() -> job.save(new Saved(answer[0])));
    if ("false".equals(answer[0]) && "fail".equals(ending)) {
      throw new Fail("a failure");
    }
    return answer[0];
  }

  static void ignoreErrors(Runnable action) {
    try {
      action.run();
    } catch (RuntimeException ignored) {
      // The library must hold its rule all the same.
    }
  }

  static void awaitGate(Job job) throws IOException, InterruptedException {
    try {
      while (!Files.exists(Path.of("open"))) {
        Thread.sleep(50);
      }
    } catch (InterruptedException stop) {
      String reason = nameOf(job.stopReason().orElseThrow());
      print(object().put("event", "stopped").put("id", job.id()).put("reason", reason));
      throw stop;
    }
  }

  static ObjectNode answer(JobFunction<Script, Object> script, JsonNode request) throws Exception {
    String id = request.path("id").asText();
    try {
      return switch (request.get("do").asText()) {
        case "send" -> object().put("id", callOf(script, request).send().id());
        case "result" -> object().putPOJO("value", script.get(id).result());
        case "output" -> {
          List<Object> parts = new ArrayList<>();
          Run<Object> run = script.get(id);
          run.output(
              it -> parts.add(List.of(it.attempt(), it.isFirst(), it.followsGap(), it.text())));
          yield object().putPOJO("parts", parts);
        }
        case "cancel" -> object().put("cancelled", script.get(id).cancel());
        default -> {
          Status status = script.get(id).status();
          yield object().put("state", nameOf(status.state())).put("attempts", status.attempts());
        }
      };
    } catch (RejectedException error) {
      return object().put("error", "rejected").put("code", error.code());
    } catch (JobFailedException error) {
      return object().put("error", "failed").put("state", nameOf(error.status().state()));
    } catch (JobNotFoundException error) {
      return object().put("error", "not-found");
    } catch (UnavailableException error) {
      return object().put("error", "unavailable");
    } catch (RuntimeException error) {
      return object().put("error", "other").put("message", error.toString());
    }
  }

  static Call<Object> callOf(JobFunction<Script, Object> script, JsonNode request) {
    List<String> steps = new ArrayList<>();
    request.get("steps").forEach(step -> steps.add(step.asText()));
    Instant at = request.has("atMs") ? Instant.ofEpochMilli(request.get("atMs").asLong()) : null;
    Object value = JSON.convertValue(request.get("value"), Object.class);
    Call<Object> call = script.call(new Script(steps, value, at));
    for (Map.Entry<String, JsonNode> entry : request.at("/options/metadata").properties()) {
      call = call.metadata(entry.getKey(), entry.getValue().asText());
    }
    for (Map.Entry<String, JsonNode> entry : request.get("options").properties()) {
      JsonNode option = entry.getValue();
      call =
          switch (entry.getKey()) {
            case "id" -> call.id(option.asText());
            case "uniqueKey" -> call.uniqueKey(option.asText());
            case "orderKey" -> call.orderKey(option.asText());
            case "tenant" -> call.tenant(option.asText());
            case "priority" -> call.priority(option.asInt());
            case "delayMs" -> call.delay(Duration.ofMillis(option.asLong()));
            case "retries" -> call.retries(option.asInt());
            default -> call;
          };
    }
    return call;
  }

  static String nameOf(Enum<?> constant) {
    return constant.name().toLowerCase(Locale.ROOT);
  }

  static ObjectNode object() {
    return JSON.createObjectNode();
  }

  static synchronized void print(ObjectNode line) throws IOException {
    System.out.write(JSON.writeValueAsBytes(line));
    System.out.println();
    System.out.flush();
  }
}
