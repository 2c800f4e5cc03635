"""What a user has told Celery holds as on Redis, and a task ends once."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import celery
import kombu
import pytest
import shop
from celery_site import PATHS, Deployment, Waybill, error_of, get
from forwarder import Forwarder
from harness import LIMIT_S, command, ports
from harness.waiting import until
from kombu.exceptions import OperationalError
from shop import add, gated, note

ANSWERED = {"reply": True, "limit": 1, "timeout": LIMIT_S}
# Celery's default, as its manual prints it.
POLICY = {"max_retries": 3, "interval_start": 0, "interval_step": 0.2, "interval_max": 1}
PRODUCT = """
from celery import Celery

app = Celery("product")

@app.task(name="fail")
def fail():
    raise ValueError("as planned")
"""


def counts(server: Waybill, queue: str = "celery") -> dict[str, int]:
    return server.jobs("counts", queue=queue)["counts"]


def children_of(pid: int) -> list[str]:
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    return [child for file in lists for child in file.read_text().split()]


def test_variables_are_enough_for_an_application_of_others(place, server) -> None:
    stack, folder = place
    (folder / "product.py").write_text(PRODUCT)
    variables = {"CELERY_LOADER": "waybill.celery:Loader", "CELERY_BROKER_URL": server.url}
    variables["PYTHONPATH"] = os.pathsep.join(str(path) for path in PATHS if path)
    options = {"cwd": folder, "env": variables | {"C_FORCE_ROOT": "1"}}
    program = sys.executable, "-m", "celery"
    stack.enter_context(command.running(*program, "-A", "product", "worker", "-Psolo", **options))
    command.run(*program, "call", "fail", **options)
    until("the job fails", lambda: counts(server)["failed"])


def test_only_a_timeout_of_the_queue_ends_a_task(place, redis) -> None:
    server = Waybill(*place, renewMaxTimeMillis=6000)
    server.admin("queue create videos --job-timeout 8s --retries 0")
    site = Deployment(*place, server.url, redis)
    site.worker("-P threads -c 2 -Q celery,videos")
    until(
        "the default is lifted", lambda: "jobTimeoutMs" in server.call("queues/celery")["settings"]
    )
    long = gated.delay("long")
    site.noted("begin long")
    limited = shop.resume.apply_async(["limited"], queue="videos")
    assert "has failed" in error_of(limited)
    site.open("long")
    assert get(long) == 1 and server.job(long)["attempts"] == 1


def test_a_stated_prefetch_counts(place, server, redis) -> None:
    site = Deployment(*place, server.url, redis, worker_prefetch_multiplier=3)
    first = gated.delay("first")
    behind = [note.delay(f"ran {number}") for number in range(4)]
    site.worker("-P threads -c 1 -Q celery")
    until("it has three", lambda: site.log().count("] received") == 3)
    assert (counts(server)["running"], counts(server)["waiting"]) == (3, 2)
    running = server.jobs("jobs?state=running")["jobs"]
    prefetched = {key for job in running for key in job["keys"]} - {first.id}
    site.app.control.revoke(list(prefetched), **ANSWERED)
    site.open("first")
    for result in behind:
        server.reaches(result, "cancelled" if result.id in prefetched else "succeeded")
    assert len(site.notes("ran ")) == 2


def test_the_options_of_redis(place, server, redis) -> None:
    options = {"queue_order_strategy": "priority"}
    settings = {"broker_transport_options": options, "task_queue_max_priority": 10}
    site = Deployment(*place, server.url, redis, **settings)
    for queue, priority in (("low", 0), ("high", 9), ("low", 0), ("high", 0), ("high", 5)):
        note.apply_async([f"ran {queue} {priority}"], queue=queue, priority=priority)
    site.worker("-P solo -Q high,low")
    site.noted("ran low 0", 2)
    assert site.notes("ran ") == ["high 0", "high 5", "high 9", "low 0", "low 0"]


def test_a_key_prefix_keeps_tasks_ends_commands_and_purges_apart(place, server, redis) -> None:
    def deploy(name: str) -> Deployment:
        options = {"global_keyprefix": f"{name}:"}
        folder = place[1] / name
        return Deployment(place[0], folder, server.url, redis, broker_transport_options=options)

    production = deploy("production")
    waiting = note.delay("ran production")
    server.cancel(cancelled := note.delay("ran cancelled"))
    staging = deploy("staging")
    note.delay("ran purged")
    assert staging.app.control.purge() == 1
    staging.worker()
    assert "waybill://HOST/staging" in staging.log()
    server.reaches(waiting, "retrying")
    production.app.control.shutdown()
    assert get(add.delay(1, 1)) == 2 and staging.inspect().ping()
    production.worker()
    production.noted(f"revoked {cancelled.id}")
    assert server.reaches(waiting, "succeeded")["attempts"] == 1
    assert production.notes("ran ") == ["production"]
    assert not staging.notes("ran ") and cancelled.id not in staging.notes("revoked ")


@pytest.mark.parametrize("options", [{}, {"socket_timeout": 0.5}])
def test_without_a_policy_a_send_outlasts_an_outage(place, server, caplog, options) -> None:
    Deployment(*place, server.url, None, broker_transport_options=options)
    add.delay(1, 1)
    server.kill()
    with ThreadPoolExecutor() as threads:
        sending = threads.submit(add._get_current_object().delay, 1, 1)
        # The library says so after a second, when Celery's own default has given up.
        until("it waits", lambda: "; retrying" in caplog.text or sending.done())
        server.start()
        sending.result()
    assert counts(server)["waiting"] == 2


def test_celerys_policy_decides_about_a_send_in_an_outage(place, server, caplog) -> None:
    Deployment(*place, server.url, None)
    add.delay(1, 1)
    broker = server.nodes[0]
    broker.kill()
    with pytest.raises(OperationalError):
        add.apply_async([1, 1], retry=False)
    for stated in ({"task_publish_retry": False}, {"task_publish_retry_policy": POLICY}):
        with pytest.raises(OperationalError):
            shop.create(server.url, None, **stated).send_task("shop.add")
    assert "; retrying" not in caplog.text
    Deployment(*place, server.url, None)

    def on_failure(error: Exception, _interval: float) -> None:
        if not failures:
            broker.start()
        failures.append(error)

    failures: list[Exception] = []
    add.apply_async([1, 1], retry_policy={"max_retries": 600, "errback": on_failure})
    assert failures and counts(server)["waiting"] == 2


def test_a_list_of_urls_fails_over_under_a_running_task(place, server, redis) -> None:
    first = Forwarder(address := ports.address(), server.address)
    place[0].callback(first.close)
    site = Deployment(*place, f"waybill://{address};{server.url}", redis)
    site.worker("-P threads -c 2 -Q celery")
    running = gated.delay("gate")
    site.noted("begin gate")
    first.close()
    assert get(add.delay(1, 2)) == 3
    site.open("gate")
    assert server.reaches(running, "succeeded")["attempts"] == 1


@pytest.mark.soak
def test_a_worker_fails_over_to_a_separate_server(place, server, redis) -> None:
    (folder := place[1] / "second").mkdir()
    second = Waybill(place[0], folder)
    site = Deployment(*place, f"{server.url};{second.url}", redis)
    site.worker("-P solo -Q celery,videos")
    assert get(add.delay(1, 1)) == 2
    server.kill()
    assert get(result := add.delay(1, 2)) == 3
    second.reaches(result, "succeeded")


@pytest.mark.parametrize("pool", ["solo", pytest.param("gevent", marks=pytest.mark.soak)])
def test_a_new_worker_learns_revocations_from_the_others(site, pool: str) -> None:
    site.worker("-P solo -Q videos")
    site.app.control.revoke("told", destination=["w1@shop"], **ANSWERED)

    def has_learnt() -> bool:
        """Celery waits only a second for the replies."""
        worker = site.worker(f"-P {pool} -Q celery", mingles=True)
        known = site.inspect(2).revoked()
        command.kill(worker)
        return list(known.values()) == [["told"]] * 2

    until("a new worker knows it", has_learnt)


def test_a_send_reaches_the_queue_of_another_service(place, server, redis) -> None:
    site = Deployment(*place, server.url, redis)
    site.worker("-P solo -Q videos")
    media = kombu.Exchange("media", "topic")
    with kombu.Connection(server.url) as connection:
        audit = kombu.Queue("audit", media, "#")(connection)
        producer = connection.Producer(serializer="json")
        headers = {"task": "shop.note", "id": "copied"}
        producer.publish(
            [["seen"], {}, {}], "video.new", exchange=media, declare=[audit], headers=headers
        )
        site.noted("seen")
        assert counts(server, "audit")["waiting"] == 1
        audit.delete()
    schedules = server.call("queues/celery-shared/schedules")["schedules"]
    assert [entry["name"].rpartition(":")[0] for entry in schedules] == ["media:videos"]


def test_a_revocation_outlasts_all_workers(site, server) -> None:
    flow = (note.si("ran first") | note.si("ran later step")).delay()
    elsewhere = note.apply_async(["ran elsewhere"], queue="unknown")
    shop.create(**site.settings).control.revoke([flow.id, elsewhere.id])
    site.worker("-P solo -Q celery,unknown")
    assert error_of(elsewhere) == "TaskRevokedError: revoked"
    server.reaches(flow.parent, "succeeded")
    server.reaches(flow, "cancelled")
    server.has_announced_all()
    assert site.notes("ran ") == ["first"]
    assert sorted(site.notes("revoked ")) == sorted([flow.id, elsewhere.id])


def test_bad_shared_entries_stop_nobody(site, server) -> None:
    site.app.control.revoke([17, None])
    junk = server.call("topics/celery-shared/messages", {"tag": "revocation", "body": "{"})
    server.jobs(f"jobs/{junk['messageId']}/cancel", {}, "celery-shared")
    words = ["junk", "--queue=celery-shared", "--cron=0 0 1 1 *", "--tag=binding", "--body=7"]
    command.waybill("schedule", "create", *words, "--cluster", server.nodes[0].address)
    site.worker("-P solo -Q videos")
    assert get(add.apply_async([1, 1], exchange="media", routing_key="video.new")) == 2
    assert "ignoring an invalid entry" in site.log()


def test_bad_input_ends_no_worker(site, server) -> None:
    site.worker("-c 1 -Q celery")
    site.app.control.add_consumer("TBW102")
    until("it is refused", lambda: "goes on without queue TBW102" in site.log())
    body = {"properties": {"delivery_info": {"routing_key": ""}}}
    path = "topics/%25TRANSIENT%25celery-broadcasts/messages"
    server.call(path, {"tag": "celery.pidbox", "body": body})
    assert site.inspect().ping()
    long_ago = datetime(1960, 1, 1, tzinfo=UTC)
    assert get(add.apply_async([1, 1], eta=long_ago, headers={"traceparent": "\x01"})) == 2


def test_each_worker_adds_its_rate_and_a_new_limit_applies(site, server) -> None:
    for _ in range(30):
        shop.hourly.delay("hourly")
    site.worker()
    until("the others are snoozed", lambda: not counts(server)["waiting"] and site.count("hourly"))
    site.worker()
    site.noted("hourly", 2)
    site.app.control.rate_limit("shop.hourly", 0)
    site.noted("hourly", 30)


def test_many_queues_have_one_more_process(site) -> None:
    queues = [f"q{number}" for number in range(30)]
    worker = site.worker(f"-P solo -Q {','.join(queues)}")
    assert get(add.apply_async([1, 1], queue=queues[-1])) == 2
    assert len(children_of(worker.pid)) == 1
    site.app.control.add_consumer("added", **ANSWERED)
    site.app.control.cancel_consumer("q0", **ANSWERED)
    assert [get(add.apply_async([1, 1], queue=name)) for name in ("added", "q1")] == [2, 2]
    until("one is left", lambda: len(children_of(worker.pid)) == 1, ignoring=(OSError,))


@pytest.mark.parametrize(
    "pool",
    [
        "prefork",
        "threads",
        *(pytest.param(name, marks=pytest.mark.soak) for name in ("solo", "gevent")),
    ],
)
def test_a_memory_error_ends_its_task_once(site, server, pool: str) -> None:
    greedy = shop.exhaust.delay()
    site.worker(f"-P {pool} -c 1 -Q celery")
    job = server.reaches(greedy, "failed")
    assert job["attempts"] == 1 and job["error"].startswith("MemoryError")
    if pool in ("prefork", "solo"):  # Celery may end the worker, as on every broker.
        site.worker()
    assert get(add.delay(1, 1)) == 2 and site.count("exhaust") == 1


@pytest.mark.parametrize("pool", ["solo", pytest.param("threads", marks=pytest.mark.soak)])
def test_a_task_that_ends_its_worker_uses_an_attempt(site, server, pool: str) -> None:
    server.admin("queue create celery --retries 0")
    quitter = shop.shut_down.delay()
    site.start("quitting", f"worker -P {pool} -c 1 -Q celery --without-mingle")
    assert server.reaches(quitter, "failed")["attempts"] == 1


@pytest.mark.soak
@pytest.mark.skipif(celery.VERSION < (5, 7), reason="the setting is new in Celery 5.7")
def test_a_retry_after_a_lost_worker_is_no_failure(place, server, redis) -> None:
    annotations = {"shop.crash_once": {"retry_on_worker_lost": True, "default_retry_delay": 0}}
    site = Deployment(*place, server.url, redis, task_annotations=annotations)
    site.worker("-c 1 -Q celery")
    assert get(shop.crash_once.delay()) == 1
    until("both jobs succeed", lambda: counts(server)["succeeded"] == 2)
    assert not counts(server)["failed"]


@pytest.mark.parametrize("first_end", ["failure", "cancellation"])
def test_get_never_reports_an_earlier_run(site, server, first_end: str) -> None:
    site.worker()
    id = f"chosen {first_end} {server.address}".replace(" ", "-")
    earlier = shop.fail.apply_async(task_id=id, countdown=3600 * (first_end == "cancellation"))
    if first_end == "cancellation":
        server.cancel(earlier)
    until("it has a result", earlier.ready)
    server.reaches(earlier, "failed" if first_end == "failure" else "cancelled")
    server.has_announced_all()
    earlier.forget()
    app = shop.create(**site.settings)  # The first one still has the end from Redis's channel.
    again = (gated.si("gate") | add.si(1, 1)).apply_async(task_id=id)
    for awaited in (again, app.AsyncResult(id)):
        with pytest.raises(celery.exceptions.TimeoutError):
            awaited.get(2.5)  # A caller asks the server after 2 s.
    site.open("gate")
    assert get(again) == 2
