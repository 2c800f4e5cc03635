"""Run: python service.py. Send: run = film.send(3). Then run.result(), or run.cancel()."""

import waybill
from model import load

clips, model = waybill.Queue("clips", retries=3, job_timeout=86400), load()


@clips.job
def clip(job: waybill.Job, steps: int) -> int:
    for step in range(job.checkpoint or 0, steps):
        model(step)
        job.save(step + 1)
        job.progress((step + 1) / steps)
    return steps


@clips.job
def film(job: waybill.Job, parts: int) -> int:
    return sum(part.result() for part in job.gather("parts", [clip.call(1)] * parts))


if __name__ == "__main__":
    clips.schedule("0 3 * * *", clip.call(1))
    clips.work()
