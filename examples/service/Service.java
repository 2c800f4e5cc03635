import dev.waybill.*;
import java.util.Collections;

public class Service {
  record Clip(int steps) {}

  record Film(int parts) {}

  static JobQueue clips = WaybillClient.create().queue("clips", new QueueSettings().retries(3));
  static JobFunction<Clip, Integer> clip = clips.job("clip", Clip.class, Integer.class).handle(Service::clip);
  static JobFunction<Film, Integer> film = clips.job("film", Film.class, Integer.class).handle(Service::film);

  static int clip(Clip clip, Job job) throws InterruptedException {
    for (int step = job.checkpoint(Integer.class).orElse(0); step < clip.steps(); step++) {
      System.out.println("step " + step);
      Thread.sleep(100);
      job.save(step + 1);
      job.progress((step + 1.0) / clip.steps());
    }
    return clip.steps();
  }

  static int film(Film film, Job job) {
    var calls = Collections.nCopies(film.parts(), clip.call(new Clip(1)));
    return job.gather("parts", calls).stream().mapToInt(steps -> steps).sum();
  }

  public static void main(String[] args) throws InterruptedException {
    clips.schedule(Schedule.cron("0 3 * * *", clip.call(new Clip(1))));
    Worker.builder(clips).run();
  }
}
