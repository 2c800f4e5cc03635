"""A worker's proof of life, while its processes are stopped or its network misleads it."""

import asyncio
import contextlib
import ctypes
import os
import signal
import subprocess
import time

import app
import pytest
import waybill
from harness import LIMIT_S, ports
from harness.waiting import until
from support import APP, Cluster, Link, children_of, echo_on, is_alive
from waybill._board import HAS_LOOP, Board
from waybill._culprits import find_culprits

PTRACE_ATTACH, PTRACE_DETACH = 16, 17
# The jobs of a frozen worker move within 19 s.
BEYOND_A_FREEZE_S = 22


@pytest.mark.soak
def test_a_stopped_worker_loses_its_job_and_works_again_afterwards(site):
    run, frozen = app.gated.send("job"), site.start(APP)
    site.noted("begin job")
    other = site.start(APP)
    frozen.send_signal(signal.SIGSTOP)
    until("the job moves", lambda: site.notes().count("begin job") == 2)
    (site.folder / "job").touch()
    assert run.result(LIMIT_S)
    other.terminate()
    assert other.wait(LIMIT_S) == 0
    frozen.send_signal(signal.SIGCONT)
    assert app.leaf.send(7).result(LIMIT_S) == 7


@pytest.mark.soak
def test_a_worker_that_a_debugger_holds_keeps_its_job(site):
    run, worker = app.gated.send("job"), site.start(APP)
    site.noted("begin job")
    site.start(APP)
    ptrace = ctypes.CDLL(None).ptrace
    if ptrace(PTRACE_ATTACH, worker.pid, None, None) != 0:
        pytest.skip("this system allows no debugger")
    os.waitpid(worker.pid, 0)
    time.sleep(BEYOND_A_FREEZE_S)
    assert ptrace(PTRACE_DETACH, worker.pid, None, None) == 0
    (site.folder / "job").touch()
    assert run.result(LIMIT_S)[0] == 1 and site.notes().count("begin job") == 1


@pytest.mark.soak
def test_a_silently_dropped_stream_costs_no_job(stack, tmp_path):
    class Nat(Link):
        def _pump(self, source, sink, pair):
            super(Link, self)._pump(source, sink, pair)

    site = Cluster(stack, tmp_path)
    nat = Nat(ports.address(), site.endpoint)
    stack.callback(nat.close)
    run = site.queue().job(app.gated.__wrapped__).send("job")
    site.variables["WAYBILL_ENDPOINT"] = nat.address
    site.start(APP)
    site.noted("begin job")
    dropped = set(nat.connections)
    nat.lose()
    site.variables["WAYBILL_ENDPOINT"] = site.endpoint
    site.start(APP)
    time.sleep(BEYOND_A_FREEZE_S)
    for pair in dropped:
        nat._break(pair)  # The ack need not wait for its timeout.
    (site.folder / "job").touch()
    assert run.result(LIMIT_S)[0] == 1 and site.notes().count("begin job") == 1


@pytest.mark.soak
def test_an_idle_worker_keeps_its_stream(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    echo_on(queue := (link := site.link()).queue())
    site.work(queue)
    until("a stream", lambda: link.count(b'"pingMs"'))
    since = time.monotonic()
    time.sleep(13)
    # A first stream that is slow to open is followed by another.
    assert link.count(b'"pingMs"') <= 2 + (time.monotonic() - since) // 15


def test_a_stopped_keeper_ends_with_its_worker(site):
    worker = site.start(APP)
    app.leaf.send(0).result(LIMIT_S)
    (keeper,) = children_of(worker.pid)
    os.kill(keeper, signal.SIGSTOP)
    worker.kill()
    until("the keeper ends", lambda: not is_alive(keeper))


class Proxy(Link):
    """Answers with a page of its own while it has a `status`."""

    status = 0

    def _serve(self, near):
        if not (status := self.status):
            return super()._serve(near)
        with near, contextlib.suppress(OSError):
            self.requests.append(b"refused " + near.recv(1 << 16))
            head = b"HTTP/1.1 %d No\r\nconnection: close\r\ncontent-length: 6\r\n\r\n" % status
            near.sendall(head + b"<html>")


def test_a_foreign_page_is_a_mistake_at_first_and_later_an_outage(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    proxy = Proxy(ports.address(), site.endpoint)
    stack.callback(proxy.close)
    proxy.status = 404
    with pytest.raises(waybill.Rejected, match="not from Waybill"):
        proxy.queue().counts()
    proxy.status = 0
    site.variables["WAYBILL_ENDPOINT"] = proxy.address
    worker, leaf = site.start(APP), site.queue().job(app.leaf.__wrapped__)
    assert leaf.send(1).result(LIMIT_S) == 1
    # If the cut took the answer to its ack, the worker would repeat only that.
    until("the next receive", lambda: proxy.count(b"POST /v1/topics/q/groups/q/receive") > 1)
    proxy.status = 404
    proxy.cut()
    for path in (b"groups/q/sessions", b"topics/q/groups/q/receive"):
        until("a retry", lambda path=path: proxy.count(b"refused POST /v1/" + path) > 1)
    proxy.status = 0
    assert leaf.send(2).result(LIMIT_S) == 2 and worker.poll() is None


def test_the_handler_of_an_application_still_gets_sigurg(site):
    code = """
import signal, waybill
queue, seen = waybill.Queue("q"), []
signal.signal(signal.SIGURG, lambda number, frame: seen.append(number))
queue.job(name="urge")(lambda job: signal.raise_signal(signal.SIGURG)).send()
queue.work(max_jobs=1)
signal.raise_signal(signal.SIGURG)
print(len(seen))
"""
    assert site.python("-c", code).splitlines()[-1] == "2"


def test_the_mark_of_an_earlier_sigurg_blames_no_job(stack, monkeypatch):
    monkeypatch.setattr("waybill._culprits.WATCH_S", 0)
    board = Board.create(2)
    stack.callback(board.close)
    cells = [board.occupy("session", delivery, 0) for delivery in "ab"]
    board.set_thread(cells[0].index, HAS_LOOP)
    silent_worker = stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
    assert asyncio.run(find_culprits(silent_worker.pid, board)) == []
