"""What the application gains on Waybill. The workers' contract has deaths and long outages."""

import json
import signal
import sys

import kombu
import pytest
import shop
import waybill
from celery import chord, group
from celery_site import Deployment, Waybill, error_of, get
from forwarder import Forwarder
from harness import LIMIT_S, ROOT, command, ports
from harness.waiting import until
from kombu.exceptions import OperationalError
from shop import add, gated, note, resume, total

POOLS = ["prefork", "solo", "threads", "gevent"]
REVOKED = "TaskRevokedError: revoked"


def soak(*values):
    return pytest.param(*values, marks=pytest.mark.soak)


@pytest.mark.parametrize("pool", POOLS)
def test_a_pool_reports_stops_and_drains(site, server, pool):
    failed = shop.fail.delay()
    cancelled = (resume.s("cancelled") | note.si("successor")).delay()
    worker = site.worker(f"-P {pool} -c {4 if pool == 'solo' else 1} -Q celery")
    job = server.reaches(failed, "failed")
    assert job["error"].startswith("KeyError: 'no such order'\nTraceback") and job["attempts"] == 1
    assert "in fail" in job["error"] and job["tag"] == "shop.fail"

    site.noted("begin cancelled")
    waiting = shop.run_async.delay()
    until("progress", lambda: server.job(cancelled.parent).get("progress", {}).get("fraction"))
    assert server.job(waiting)["state"] == "waiting"
    server.cancel(cancelled.parent)
    site.noted("end cancelled")
    assert error_of(cancelled) == REVOKED
    assert get(waiting) == "done"
    assert site.inspect().ping() == {"w1@shop": {"ok": "pong"}}

    last, left = resume.apply_async(["last"], headers={"tenant": "acme"}), add.delay(1, 1)
    site.noted("begin last")
    worker.terminate()
    until("the shutdown begins", lambda: "Warm shutdown" in site.log())
    if pool != "solo":  # Celery stops that worker only after its task.
        until("the drain shows", lambda: server.draining() == [True])
    site.open("last")
    assert worker.wait(LIMIT_S) == 0
    assert get(last) == [1, 1, "acme"] and server.job(last)["state"] == "succeeded"
    assert left.state == "PENDING" and not site.count("successor")


@pytest.mark.parametrize("pool", [POOLS[0], *map(soak, POOLS[1:])])
def test_workflows_outlast_a_crash_of_the_server(site, server, pool):
    site.worker(f"-P {pool} -c 2 -Q celery -E")
    retried = shop.flaky.delay(1, countdown=3600)
    until("the retry", lambda: server.job(retried)["state"] == "scheduled")
    flow = chord([gated.s("during") | add.s(1), gated.s("after")], total.s()).delay()
    site.noted("begin during")
    if pool != "solo":
        site.noted("begin after")
    server.kill()
    site.open("during")
    server.start()
    site.open("after")
    assert get(flow) == 3
    server.jobs("run", {"key": retried.id})
    assert get(retried) == [1, 0]
    assert sorted(site.notes("begin ")) == ["after", "during"]
    assert site.inspect().ping()


@pytest.mark.parametrize("pool", [POOLS[0], *map(soak, POOLS[1:])])
def test_a_retry_keeps_the_checkpoint_and_a_replacement_does_not(site, server, pool):
    server.admin("queue create celery --retry-delay 1s")
    site.open("replacement")
    site.worker(f"-P {pool} -c 1 -Q celery")
    assert get(shop.paged.delay()) == [1, 1, None]
    assert site.notes("page ") == ["None", "1", "2", "3"]
    assert "setup(app)" not in site.log()


@pytest.mark.parametrize("pool", [POOLS[0], POOLS[2], soak(POOLS[1]), soak(POOLS[3])])
def test_the_last_text_of_a_task_is_stored_before_its_end(site, server, pool):
    # A child process ends right after its task, with whatever it has not sent.
    site.worker(f"-P {pool} -c 1 -Q celery --max-tasks-per-child 1")
    for end, state in {"return": "succeeded", "fail": "failed", "reject": "failed"}.items():
        job = server.reaches(shop.talk.delay(end), state)
        parts = server.jobs(f"jobs/{job['messageId']}/output")["parts"]
        assert "".join(part["text"] for part in parts) == "first\nlast\nbye\n"
    assert "is not kept" not in site.log()


def test_text_is_readable_while_its_task_runs(site, server):
    site.worker("-P prefork -c 1 -Q celery")
    # Each first write races with the thread that sends it.
    for gate in map("gate-{}".format, range(20)):
        path = f"jobs/{server.job(shop.announce.delay(gate))['messageId']}/output?waitMs=1000"
        parts = until("the text", lambda path=path: server.jobs(path)["parts"])
        assert [part["text"] for part in parts] == [gate]
        site.open(gate)


def test_a_worker_without_setup_refuses_to_start(site):
    site.settings["calls_setup"] = False
    assert site.start("w1", "worker -P solo").wait() == 1
    assert "call waybill.celery.setup(app)" in site.log()


@pytest.mark.soak
def test_errbacks_run_once_the_missing_group_exists(place, redis):
    server = Waybill(*place, broker={})
    server.admin("queue create celery --retries 0")
    site = Deployment(*place, server.url, redis)
    site.worker()
    until("the warning", lambda: "create the consumer group celery-ends" in site.log())
    server.reaches(dead := shop.rejecting.apply_async(link_error=shop.errback.s()), "failed")
    server.admin("group create celery-ends")
    site.worker()  # The first worker asks only once a minute.
    site.noted(f"errback {dead.id} Error")


def test_a_cancellation_frees_a_task_that_waits_for_a_full_queue(place, server, redis):
    server.admin("queue create celery --max-unfinished-bytes 1KiB")
    site = Deployment(*place, server.url, redis)
    site.settings["broker_transport_options"] = {"timeout": 3}
    parent = shop.spawn.delay(50)
    site.worker("-P threads -c 1 -Q celery")
    until("the task waits", lambda: "has reached its bound" in site.log())
    server.cancel(parent)
    site.noted("child")


@pytest.mark.soak
def test_a_task_that_finds_no_room_fails_and_frees_its_slot(place, server, redis):
    server.admin("queue create celery --max-unfinished-bytes 1KiB")
    options = {"broker_transport_options": {"timeout": 3, "full_timeout": 4}}
    site = Deployment(*place, server.url, redis, **options)
    flow = (shop.spawn.s(50) | note.si("last")).delay()
    with pytest.raises(OperationalError, match="has reached its bound") as refusal:
        note.apply_async(["refused"], retry=False)
    assert "may have been stored" not in str(refusal.value)
    site.worker()
    error = error_of(flow)
    assert "full_timeout" in error and "bound of 1024 unfinished bytes" in error
    server.reaches(flow.parent, "failed")
    site.noted("child")


@pytest.mark.soak
def test_a_revoked_task_has_its_name_in_an_extended_result(place, server, redis):
    site = Deployment(*place, server.url, redis, result_extended=True)
    revoked = note.delay("ran")
    revoked.revoke()
    assert error_of(revoked) == REVOKED
    site.worker()
    site.noted(f"revoked {revoked.id}")
    assert site.app.backend.get_task_meta(revoked.id, cache=False)["name"] == "shop.note"


def test_two_applications_with_one_url(server, caplog, tmp_path):
    url = f"{server.url}/0"
    shop.create(url, None).send_task("shop.add")
    assert caplog.text.count("left from Redis") == 1
    second = shop.create(url, None, broker_use_ssl={"ca_certs": str(tmp_path / "missing")})
    with pytest.raises(waybill.Error, match=r"cannot read .* broker_use_ssl"):
        second.send_task("shop.add")


def test_an_application_ignores_the_bindings_of_one_in_another_namespace(server):
    ours, theirs = (shop.create(f"{server.url}/{name}", None) for name in ("ours", "theirs"))
    theirs.conf.task_queues = [kombu.Queue("clips", kombu.Exchange("media", "topic"), "video.#")]
    for app in (theirs, ours):
        app.send_task("shop.add", exchange="media", routing_key="video.new")
    names = {queue["name"] for queue in server.admin("queue list")}
    assert names == {"ours%videos", "theirs%clips"}


def test_workers_commands_and_senders_take_the_namespace_of_their_pod(place, server, redis):
    site, pod = Deployment(*place, f"{server.url}/staging", redis), "staging%videos"
    site.settings["broker"] = server.url
    site.worker("-P solo", WAYBILL_QUEUE=pod)
    assert get(add.apply_async([1, 1], queue="videos")) == 2
    assert site.start("ping", "inspect ping -d w1@shop -t 10", WAYBILL_QUEUE=pod).wait() == 0
    code = f"import celery, waybill.celery; celery.Celery(broker={server.url!r}).send_task('t')"
    variables = {"PYTHONPATH": ROOT / "clients/python/src", "WAYBILL_QUEUE": pod}
    command.run(sys.executable, "-c", code, env=variables)
    names = {pod, "staging%celery-shared", "staging%celery"}
    assert {queue["name"] for queue in server.admin("queue list")} == names


def test_ends_that_no_worker_saw(site, server):
    server.admin("queue create celery --retries 0")
    revoked, cancelled = note.apply_async(["ran"], countdown=30 * 86400), note.delay("ran")
    revoked.revoke()
    server.cancel(cancelled)
    dead = note.apply_async(["ran"], link_error=shop.errback.s())
    handle = server.jobs("receive", {})["messages"][0]["receiptHandle"]
    server.call(f"leases/{handle}/nack", {"error": "out of memory"})
    joined = chord([add.s(1, 1), add.s(2, 2)], total.s()).delay()
    server.cancel(joined.parent[0])

    site.app.GroupResult("all", [revoked, cancelled, dead]).get(LIMIT_S, propagate=False)
    assert error_of(revoked) == error_of(cancelled) == REVOKED
    assert error_of(dead).endswith("has failed: out of memory")
    site.worker()
    until("the chord fails", joined.failed)
    site.noted(f"revoked {revoked.id}")
    site.noted(f"errback {dead.id} Error")
    assert not site.count("ran")


def test_tasks_that_cannot_begin_take_no_slot(site, server):
    unknown = site.app.send_task("shop.newer")
    forbidden = add.apply_async([1, 1], serializer="yaml")
    for _ in range(3):
        shop.hourly.delay("hourly")
    server.call("topics/celery/messages", {"body": "not a task", "keys": "junk"})
    foreign = server.call("topics/celery/messages", {"tag": "shop.add", "body": {"x": 1, "y": 2}})
    leaving = shop.leave.delay()
    for tenant in ["noisy"] * 8 + ["quiet"]:
        note.apply_async([f"of {tenant}"], headers={"tenant": tenant})
    site.worker("-P threads -c 1 -Q celery")

    assert get(site.app.AsyncResult(foreign["messageId"])) == 3
    site.noted("of noisy", 8)
    assert site.notes("of ").index("quiet") < 5 and site.count("hourly") == 1
    assert "unknownSince" in server.reaches(unknown, "retrying")
    assert "SystemExit" in server.reaches(leaving, "retrying")["error"]
    assert "ContentDisallowed" in error_of(forbidden)
    assert "not a valid message" in server.reaches(site.app.AsyncResult("junk"), "failed")["error"]


def test_a_malformed_task_cannot_end_every_worker(site, server):
    def send(**headers):
        with site.app.producer_or_acquire() as producer:
            headers["task"] = "shop.add"
            producer.publish([[1, 1], {}, {}], routing_key="celery", headers=headers)

    server.admin("queue create celery --retries 0")
    send()
    send(id="limited", timelimit=5)
    site.worker("-P prefork -c 1 -Q celery")
    assert "invalid headers" in error_of(site.app.AsyncResult("limited"))
    until("both fail", lambda: server.jobs("counts")["counts"]["failed"] == 2)
    assert get(add.delay(1, 2)) == 3

    # Celery stumbles over this one later, and ends.
    send(id=[1])
    fatal = site.app.AsyncResult("_5b_1_5d_")
    assert "unhashable" in server.reaches(fatal, "failed")["error"]


def test_queues_share_the_slots(site, server):
    queues = ["celery", "mail_2e_out"]

    def running():
        return sum(server.jobs("counts", queue=it)["counts"]["running"] for it in queues)

    site.worker("-P threads -c 3 -Q celery,mail.out")
    first = group(gated.s("first") for _ in range(4)).delay()
    site.noted("begin first", 3)
    second = group(gated.s("second").set(queue="mail.out") for _ in range(4)).delay()
    until("it has three", lambda: running() == 3)
    site.open("first")
    site.noted("begin second", 3)
    until("it has three", lambda: running() == 3)
    site.open("second")
    assert get(first) == get(second) == [1] * 4 and len(site.notes("begin")) == 8


def test_an_ack_brings_the_next_task(site, server):
    results = [add.delay(number, 1) for number in range(12)]
    site.worker()
    assert [get(result) for result in results] == list(range(1, 13))
    assert sum(node.metric("waybill_broker_carried_requests_total") for node in server.nodes) > 0


@pytest.mark.parametrize("pings", [10, soak(1000)])
def test_pings_and_rpc_results_leave_nothing(place, server, pings):
    def resources():
        return [len(server.admin(f"{kind} list")) for kind in ("topic", "group")]

    site = Deployment(*place, server.url, "rpc://")
    site.app.control.shutdown()  # A later worker must not obey it.
    (revoked := add.delay(1, 1)).revoke()
    site.worker("-P solo -Q celery,everybody")
    site.noted(f"revoked {revoked.id}")
    assert site.inspect().ping() and error_of(revoked) == REVOKED
    before = resources()
    for _ in range(pings):
        assert site.inspect().ping()
    Deployment(*place, server.url, "rpc://")
    assert get(group(add.s(it, 1) for it in range(3)).delay()) == [1, 2, 3]
    until("the state arrives", add.delay(1, 1).successful)
    note.apply_async(["to all"], queue="everybody")
    site.noted("to all")
    assert resources() == before


def test_a_pod_needs_only_its_variables_and_its_queue(place, redis):
    rights = [{"topic": "shop%renders", "actions": ["PUB", "SUB"]}, {"group": "shop%renders"}]
    users = {"users": [{"accessKey": "app", "secretKey": "s/cret", "permissions": rights}]}
    (file := place[1] / "users.yaml").write_text(json.dumps(users))
    access = {"authenticationEnabled": "true", "authorizationEnabled": "true"}
    server = Waybill(*place, broker={}, usersFilePath=file, **access)
    server.admin("queue create shop%renders")
    site = Deployment(*place, f"waybill://app:s%2Fcret@{server.address}/shop", redis)
    site.settings["broker"] = "waybill://"
    variables = {"ENDPOINT": server.address, "ACCESS_KEY": "app", "SECRET_KEY": "s/cret"}
    variables |= {"NAMESPACE": "shop", "QUEUE": "renders", "CONCURRENCY": "5"}
    variables = {f"WAYBILL_{name}": it for name, it in variables.items()}
    site.worker("-P threads --time-limit 14400", mingles=True, **variables)

    results = [gated.apply_async(["gate"], queue="renders") for _ in range(5)]
    site.noted("begin gate", 5)
    (sixth := gated.apply_async(["gate"], queue="renders")).revoke()
    assert error_of(sixth) == REVOKED
    site.open("gate")
    assert get(results[0]) == 1
    assert site.log().count("remote control or events do not work") == 1
    assert "waybill queue update renders --job-timeout" in site.log()
    with pytest.raises(OperationalError, match="celery"):
        add.delay(1, 1)
    with pytest.raises(OperationalError, match=r"cannot read the bindings.*celery-shared"):
        add.apply_async([1, 1], exchange="media", routing_key="video.new")
    with pytest.raises(OperationalError, match=r"cannot store a revocation.*celery-shared"):
        site.app.control.revoke("a task that is not sent yet")


def test_options_of_queues(site, server):
    def received(queue):
        return server.jobs("receive", {}, queue)["messages"][0]

    ranked = kombu.Queue("ranked", max_priority=255)
    ids = [add.apply_async([1, 1], queue=ranked, priority=it).id for it in (None, 200, 20)]
    assert [received("ranked")["keys"][0] for _ in ids] == [ids[1], ids[2], ids[0]]
    server.admin("queue create ordered --ordered")
    add.apply_async([1, 1], queue="ordered", headers={"order_key": 17})
    assert received("ordered")["messageGroup"] == "17"
    add.apply_async([1, 1], queue=kombu.Queue("brief", message_ttl=3600))
    assert "WAYBILL_DEADLINE" in received("brief")["properties"]
    add.delay(1, 1), add.apply_async([1, 1], countdown=3600), shop.mail.delay()
    assert site.app.control.purge() == 3
    with pytest.raises(OperationalError, match="knows no queue"):
        add.apply_async([1, 1], exchange="media", routing_key="audio.new")


class Deaf(Forwarder):
    """Loses the responses to sends while `is_deaf`."""

    is_deaf = True

    def _pump(self, source, sink, pair):
        try:
            while (data := source.recv(1 << 16)) and not (self.is_deaf and b'"results"' in data):
                sink.sendall(data)
        except OSError:
            pass
        self._break(pair)


def test_a_repeated_publish_stores_one_job(place, server):
    place[0].callback((link := Deaf(ports.address(), server.address)).close)
    Deployment(*place, f"waybill://{link.address}", None, broker_transport_options={"timeout": 2})
    policy = {"max_retries": 60, "errback": lambda *_: setattr(link, "is_deaf", False)}
    add.apply_async([1, 1], retry_policy=policy)
    assert not link.is_deaf and server.jobs("counts")["counts"]["waiting"] == 1
    server.kill()
    Deployment(*place, server.url, None)
    with pytest.raises(OperationalError, match="cannot connect"):
        add.delay(1, 1)


@pytest.mark.soak
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_a_cold_shutdown_uses_no_attempt(site, pool):
    worker, result = site.worker(f"-P {pool} -c 1 -Q celery"), resume.delay("gate")
    site.noted("begin gate")
    worker.send_signal(signal.SIGQUIT)
    worker.wait(LIMIT_S)
    site.open("gate")
    site.worker()
    assert get(result) == [1, 2, None]


@pytest.mark.soak
def test_a_task_that_kills_its_process_becomes_a_dead_letter(site, server):
    server.admin("queue create celery --retries 1 --retry-delay 1s")
    site.worker("--autoscale 2,1 --max-tasks-per-child 1 -Q celery")
    crashing, slow = shop.crash.delay(), shop.sleepy.apply_async(time_limit=1)
    assert "WorkerLostError" in error_of(crashing) and server.job(crashing)["attempts"] == 2
    assert server.reaches(slow, "failed")["error"].startswith("TimeLimitExceeded")
    assert get(add.delay(1, 1)) == 2


@pytest.mark.soak
def test_a_cancelled_task_that_ignores_sigterm_is_killed(site, server):
    site.worker("-c 1 -Q celery,videos")
    result = shop.stubborn.delay()
    site.noted("begin stubborn")
    server.cancel(result)
    assert get(shop.flaky.apply_async([1], exchange="media", routing_key="video.new")) == [1, 0]
    assert error_of(result) == REVOKED


@pytest.mark.soak
@pytest.mark.parametrize("backend", ["file://{}", "db+sqlite:///{}/results.db"])
def test_back_ends_that_poll(place, server, backend):
    site = Deployment(*place, server.url, backend.format(place[1]))
    server.cancel(cancelled := add.delay(1, 1))
    assert error_of(cancelled) == REVOKED
    site.worker()
    assert get(chord([add.s(1, 1), add.s(2, 2)], total.s()).delay()) == 6


@pytest.mark.soak
def test_three_brokers_and_one_is_down(place, redis):
    server = Waybill(*place, count=3)
    site = Deployment(*place, server.url, redis)
    site.worker(), site.worker("-P threads -c 2 -Q celery,videos")
    assert len(site.inspect(2).ping()) == 2
    server.nodes[1].kill()
    until("both answer", lambda: len(site.app.control.ping(limit=2, timeout=5)) == 2)
    assert get(chord([add.s(it, 0) for it in range(10)], total.s()).delay()) == 45


@pytest.mark.soak
@pytest.mark.timeout(1500)
def test_many_delayed_tasks_run_once(site, server, count=10_000):
    site.worker("-P threads -c 16 -Q celery -l warning")
    for number in range(count):
        note.apply_async([f"due {number}"], countdown=86400, ignore_result=True)
    server.kill()
    server.start()
    assert get(add.delay(1, 1)) == 2 and not site.notes("due ")
    server.admin("job run --queue celery --all")
    until("all end", lambda: server.jobs("counts")["counts"]["succeeded"] > count, 900, 1)
    assert sorted(map(int, site.notes("due "))) == list(range(count))
