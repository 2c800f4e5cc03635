"""A Celery application. Run with a queue and names, it sends those tasks."""

import sys

import celery
import pool_job
import waybill.celery

app = celery.Celery(broker="waybill://")
waybill.celery.setup(app)


@app.task(name="work")
def work(name: str, seconds: float) -> None:
    pool_job.work(name, seconds, waybill.celery.current().attempt)


if __name__ == "__main__":
    for name in sys.argv[2:]:
        work.apply_async((name, 3000), queue=sys.argv[1])
