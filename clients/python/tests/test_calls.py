"""Batches, outages, forks, users and TLS."""

import asyncio
import json
import re
import shutil
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import waybill
from harness import LIMIT_S, command, ports
from harness.waiting import until
from support import Cluster, echo_on
from waybill._connection import AsyncConnection


def test_tasks_share_requests_and_keep_to_the_concurrency(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    link = site.link()
    queue, begun, gate = link.queue(), [], asyncio.Event()

    @queue.job
    async def double(job, number):
        begun.append(number)
        await gate.wait()
        return 2 * number

    async def main():
        runs = await asyncio.gather(*map(double.asend, range(300)))
        assert link.count(b"/messages") < 10
        results = asyncio.gather(*(run.aresult() for run in runs))
        worker = asyncio.create_task(queue.awork(100))
        await asyncio.to_thread(until, "the worker is full", lambda: len(begun) >= 100)
        statuses = await asyncio.gather(*(run.astatus() for run in runs))
        assert sum(it.state == "running" for it in statuses) == 100
        assert link.count(b"/status") < 50
        gate.set()
        assert await results == list(range(0, 600, 2))
        worker.cancel()
        await asyncio.wait([worker])
        assert worker.cancelled()

    asyncio.run(main())
    assert len(begun) == 300 and link.count(b"/ack") < 250  # The first 100 end together.


def test_threads_share_requests(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    link = site.link()
    echo = echo_on(queue := link.queue())
    site.work(queue, 8)
    with ThreadPoolExecutor(40) as threads:
        runs = list(threads.map(echo.send, range(200)))
        assert list(threads.map(waybill.Run.result, runs)) == list(range(200))
    assert link.count(b"/messages") < 200


def test_long_waits_delay_no_other_result(site, monkeypatch):
    monkeypatch.setattr("waybill._channel.POLL_S", 2 * LIMIT_S)
    echo = echo_on(queue := site.queue())

    async def main():
        waits = {}
        for number in range(12):
            run = await echo.options(delay=3600).asend(number)
            waits[run] = asyncio.create_task(run.aresult())
        quick = await echo.asend("quick")
        abandoned, result = (asyncio.create_task(quick.aresult()) for _ in range(2))
        await asyncio.sleep(0)
        abandoned.cancel()
        assert await queue.adrain() == 1
        assert await asyncio.wait_for(result, LIMIT_S) == "quick"
        for run, wait in waits.items():
            await run.acancel()
            with pytest.raises(waybill.JobFailed):
                await wait

    asyncio.run(main())


def test_an_invalid_send_fails_only_its_caller(site):
    echo = echo_on(site.queue())

    async def main():
        sends = [echo.asend(1), echo.options(tenant="").asend(2), echo.asend(3)]
        sends += [echo.options(order_key="k").asend(4), echo.asend("x" * (5 << 20))]
        return [type(it).__name__ for it in await asyncio.gather(*sends, return_exceptions=True)]

    assert asyncio.run(main()) == ["Run", "Rejected", "Run", "Rejected", "Rejected"]
    assert site.counts()["waiting"] == 2


@pytest.mark.parametrize("is_blocking", [False, True])
def test_a_request_that_is_too_large_costs_the_next_no_try(site, monkeypatch, is_blocking):
    echo = echo_on(site.queue())
    echo.send(0)
    monkeypatch.delattr("waybill._transport.Transport.pause")

    async def send(value):
        return echo.send(value) if is_blocking else await echo.asend(value)

    async def main():
        return await asyncio.gather(send("x" * 18_000_000), send(1), return_exceptions=True)

    assert [type(it) for it in asyncio.run(main())] == [waybill.Rejected, waybill.Run]


def test_a_connection_can_be_closed_after_a_hang_up_during_its_write(stack):
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))

    async def main():
        await (connection := AsyncConnection()).open(*listener.getsockname(), None, LIMIT_S)
        connection.write(bytes(32 << 20), LIMIT_S)
        with listener.accept()[0] as peer, peer.makefile("rb") as request:
            peer.shutdown(socket.SHUT_WR)
            await asyncio.to_thread(request.read)
        connection.close()

    asyncio.run(main())


def test_lost_responses_double_nothing(stack, tmp_path):
    site = Cluster(stack, tmp_path, brokers=3)
    link, attempts = site.link(), []
    queue = link.queue()
    note = queue.job(name="note")(lambda job: attempts.append(job.attempt))
    link.losses += [b"messageId", b"receiptHandle", b'"results":[{}]']
    run = note.send()
    assert site.counts()["waiting"] == 1
    site.work(queue)
    run.result()
    until("the ack is repeated", lambda: link.count(b"/ack") >= 2)
    assert attempts == [1] and not link.losses
    site.brokers[0].kill()
    until("the sidecar misses it", lambda: "unavailable" in site.call("groups/q/counts"))
    for _ in range(6):
        note.send().result()


def test_callers_and_workers_outlast_a_crash(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    echo = echo_on(queue := site.queue())
    site.work(queue)
    assert echo.send(1).result() == 1
    later = echo.options(delay=3600).send(2)
    statuses = later.follow()
    assert next(statuses).state == "scheduled"
    with ThreadPoolExecutor() as threads:
        waits = [threads.submit(later.result, 120) for _ in range(2)]
        site.sidecar.kill()
        site.brokers[0].kill()
        sent = threads.submit(echo.send, 3)
        site.brokers[0].start()
        site.sidecar.start()
        assert sent.result().result() == 3
        site.act("run", later.id)
        assert [wait.result() for wait in waits] == [2, 2]
    assert list(statuses)[-1].state == "succeeded"


def test_outcomes_for_a_dead_broker_hold_up_no_other_job(monkeypatch, stack, tmp_path):
    monkeypatch.setattr("waybill._worker.STOP_GRACE_S", 0)  # for the end of the test
    site = Cluster(stack, tmp_path, brokers=2)
    queue, begun, gate = site.queue(), [], threading.Semaphore(0)

    @queue.job
    def gated(job, divisor):
        begun.append(job.id)
        gate.acquire(timeout=2 * LIMIT_S)
        return 1 / divisor

    def send_to(broker, value):
        def send():
            run = gated.options(delay=3600).send(value)
            return site.job(run.id)["broker"] == broker and run

        return until(f"{broker} gets a job", send, every_s=0)

    # Each worker has one slot. One will owe an ack, and the other a nack.
    others = [send_to("broker-1", 1) for _ in range(2)]
    for divisor in (1, 0):
        site.act("run", send_to("broker-0", divisor).id)
        site.work(queue)
    until("both workers are busy", lambda: len(begun) == 2)
    for run in others:
        site.act("run", run.id)
    site.brokers[0].kill()
    gate.release(2)
    until("both workers go on", lambda: len(begun) == 4)
    gate.release(2)
    assert [run.result(LIMIT_S) for run in others] == [1, 1]


def test_a_repeated_send_is_not_overtaken_within_its_order_key(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    link, seen = site.link(), []
    queue = link.queue(ordered=True)
    note = queue.job(name="note")(lambda job, number: seen.append(number)).options(order_key="k")

    async def main():
        link.losses.append(b"settings")  # The first send fails before it is stored.
        first = asyncio.create_task(note.asend(0))
        while link.losses:
            await asyncio.sleep(0.001)
        await asyncio.gather(first, *map(note.asend, range(1, 5)))

    asyncio.run(main())
    site.work(queue)
    until("all have run", lambda: len(seen) == 5)
    assert seen == list(range(5))


def test_a_send_in_doubt_names_the_id_for_a_repeat(stack, tmp_path):
    link = Cluster(stack, tmp_path).link()
    echo = echo_on(waybill.Queue("q", client=waybill.Client(link.address, timeout=0.5)))
    link.losses += [b"messageId"] * 10_000

    def named_id():
        with pytest.raises(waybill.Unavailable) as error:
            echo.send(1)
        return re.findall("may have been stored.* id='(.+)'", str(error.value))

    (id,) = until("a send gets as far as the server", named_id)
    until("that id was sent", lambda: link.count(id.encode()))


def test_a_queue_comes_back_after_a_restart_without_data(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    echo = echo_on(queue := site.queue())
    site.work(queue)
    assert echo.send(1).result() == 1
    site.sidecar.kill()
    site.brokers[0].kill()
    shutil.rmtree(tmp_path / "broker-0/data")
    site.brokers[0].start()
    site.sidecar.start()
    assert echo.send(2).result() == 2


def test_errors_say_what_to_do(stack, tmp_path):
    def echo_at(endpoint, timeout=0.2):
        return echo_on(waybill.Queue("q", client=waybill.Client(endpoint, timeout=timeout)))

    site = Cluster(stack, tmp_path)
    (silent := site.link()).silence()
    for endpoint, text in ((ports.address(), "WAYBILL_ENDPOINT"), (silent.address, "timed out")):
        with pytest.raises(waybill.Unavailable, match=text):
            echo_at(endpoint).send(1)
        with pytest.raises(waybill.Unavailable, match=text):
            asyncio.run(echo_at(endpoint).asend(1))
    with pytest.raises(waybill.Rejected, match="check the endpoint"):
        echo_at(site.sidecar.admin, 30).send(1)
    with pytest.raises(waybill.Unavailable, match="8081 by default|WAYBILL_ENDPOINT"):
        echo_at(site.brokers[0].address).send(1)
    site.admin("topic create plain")
    with pytest.raises(waybill.Rejected) as rejected:
        echo_on(site.queue("plain")).send(1)
    assert rejected.value.code == "NOT_A_JOB_QUEUE"


def test_finished_is_no_success(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    queue = site.queue()
    run = echo_on(queue).send(None)
    site.admin("group update q --results off")
    queue.drain()
    with pytest.raises(waybill.JobFailed, match="finished"):
        run.result()


FORKING = """
import asyncio, os, waybill
from concurrent.futures import ThreadPoolExecutor
echo = waybill.Queue("q").job(name="echo")(lambda job: None)

def send(name):
    ids = [f"{name}-{number}" for number in range(30)]
    with ThreadPoolExecutor(4) as threads:
        assert list(threads.map(lambda id: echo.options(id=id).send().id, ids)) == ids
    asyncio.run(echo.asend())

send("before")
child = os.fork()
send(child)
if child:
    assert os.waitpid(child, 0)[1] == 0
    send("after")
"""


def test_a_sender_forks_and_ignores_proxies(site):
    site.variables |= dict.fromkeys(["HTTP_PROXY", "http_proxy"], f"http://{ports.address()}")
    site.python("-c", FORKING)
    assert site.counts()["waiting"] == 4 * 31


GREEN = """
from gevent import monkey, pool
monkey.patch_all()
import asyncio, waybill
echo = waybill.Queue("q").job(name="echo")(lambda job, value: None)
assert pool.Pool(8).map(lambda it: echo.send(it).result(), range(24)) == list(range(24))
assert not asyncio._get_running_loop(), "Django would refuse every query"
"""


def test_senders_under_gevent_leave_no_event_loop(site):
    echo_on(queue := site.queue())
    site.work(queue, 8)
    site.python("-c", GREEN)


def test_a_pod_of_a_queue_with_a_namespace_reaches_only_that_namespace(site, monkeypatch):
    def connect(**settings):
        return waybill.Queue("q", client=waybill.Client(site.endpoint, **settings))

    real = echo_on(connect()).send("real")
    trial = echo_on(connect(namespace="staging")).send("trial")
    monkeypatch.setenv("WAYBILL_QUEUE", "staging%another")
    monkeypatch.setenv("WAYBILL_NAMESPACE", "")
    own, named = connect(), connect(namespace="")
    for queue in (own, named):
        echo_on(queue)
    assert (own.drain(), trial.result(), real.status().state) == (1, "trial", "waiting")
    assert named.drain() == 1


def test_users_tls_and_namespaces(stack, tmp_path, monkeypatch):
    certificate, key, file = (tmp_path / name for name in ("tls.crt", "tls.key", "users.yaml"))
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    request += " -addext subjectAltName=IP:127.0.0.1"
    command.run(*request.split(), "-keyout", key, "-out", certificate)
    permissions = {
        "worker": [{"topic": "shop%q", "actions": ["PUB", "SUB"]}, {"group": "shop%q"}],
        "sender": [{"topic": "shop%q", "actions": ["PUB"]}],
    }
    users = [
        {"accessKey": name, "secretKey": "secret", "permissions": it}
        for name, it in permissions.items()
    ]
    file.write_text(json.dumps({"users": users}))
    access = {"authenticationEnabled": "true", "authorizationEnabled": "true"}
    files = {"tlsCertPath": certificate, "tlsKeyPath": key, "usersFilePath": file}
    site = Cluster(stack, tmp_path, **access, **files)
    variables = {"ENDPOINT": site.endpoint, "TLS_CA": certificate, "NAMESPACE": "shop"}
    for name, value in (variables | {"ACCESS_KEY": "worker", "SECRET_KEY": "secret"}).items():
        monkeypatch.setenv(f"WAYBILL_{name}", str(value))

    def connect(**settings):
        queue = waybill.Queue("q", client=waybill.Client(**settings))
        return queue, echo_on(queue)

    queue, echo = connect()
    site.work(queue)
    assert echo.send("x" * 200_000).result() == "x" * 200_000
    time.sleep(0.2)  # A connection that was idle is checked before its next use.
    assert echo.send(1).result() == 1
    queue, echo = connect(access_key="sender")
    for call in (echo.send(2).result, queue.work):
        with pytest.raises(waybill.Rejected) as rejected:
            call()
        assert rejected.value.code == "FORBIDDEN"
    with pytest.raises(waybill.Rejected, match="WAYBILL_SECRET_KEY"):
        connect(secret_key="wrong")[1].send(3)
    with pytest.raises(waybill.Error, match="cannot verify"):
        connect(endpoint=f"https://{site.endpoint}", tls_ca="")[1].send(4)
