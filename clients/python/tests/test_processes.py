"""How a worker's process ends. tests/conformance/contract has the failures of every worker."""

import json
import os
import signal
import socket
import struct
import subprocess

import app
import pytest
import waybill.testing
from harness import LIMIT_S
from harness.waiting import until
from support import APP, Cluster, children_of, echo_on


def resumed(site, run):
    (site.folder / "job").touch()
    worker = site.start(APP)
    result = run.result()
    worker.terminate()
    assert worker.wait(LIMIT_S) == 0, "an idle worker has waited for its poll"
    return result


def test_ctrl_c_finishes_jobs_and_leaves_new_ones_to_others(site):
    first = app.gated.send("first")
    worker = site.start(APP, '{"concurrency": 2}', stderr=subprocess.PIPE)
    site.noted("begin first")
    os.killpg(worker.pid, signal.SIGINT)
    assert any("finishing" in line for line in worker.stderr)
    assert resumed(site, app.gated.send("job")) == [1, None, True]
    (site.folder / "first").touch()
    assert worker.wait(LIMIT_S) == 0 and "session's process" not in worker.stderr.read()
    assert first.result(0) == [1, None, False]


@pytest.mark.parametrize("options", ["{}", '{"drain_timeout": 0.1}'])
def test_a_stopped_job_resumes_without_using_an_attempt(site, options):
    run, worker = app.gated.send("job"), site.start(APP, options)
    site.noted("begin job")
    worker.terminate()
    if options == "{}":
        worker.send_signal(signal.SIGINT)
    assert worker.wait(LIMIT_S) == 0
    assert resumed(site, run) == [1, "shutdown", True]


def test_a_job_moves_before_the_announced_end_of_its_pod(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    run, worker = site.queue().job(app.gated.__wrapped__).send("job"), site.start(APP)
    site.noted("begin job")
    assert run.status().worker.startswith(f"{socket.gethostname()}@")
    # DRAIN_WORKERS, as the operator sends it.
    head = json.dumps({"code": 200907, "language": "RUST", "version": 0, "opaque": 1, "flag": 0})
    body = json.dumps({"group": "q", "workers": {socket.gethostname(): {"endsInMs": 15_000}}})
    with socket.create_connection(tuple(site.brokers[0].address.split(":"))) as broker:
        broker.sendall(struct.pack(">II", 4 + len(head + body), len(head)) + (head + body).encode())
        assert worker.wait(LIMIT_S) == 0
    until("the job is released", lambda: run.status().state != "running")
    assert site.job(run.id)["checkpoint"] == '"shutdown"'


def test_a_forked_child_keeps_no_job_and_can_be_terminated(site):
    run = app.forking.send(leaves_child=True)
    assert site.start(APP).wait(LIMIT_S) == -signal.SIGKILL
    site.start(APP)
    assert run.result(LIMIT_S) == -signal.SIGTERM


def test_ctrl_c_spares_the_forked_children_of_a_job(site):
    run, worker = app.delegating.send("job"), site.start(APP)
    site.noted("begin job")
    os.killpg(worker.pid, signal.SIGINT)
    (site.folder / "job").touch()
    assert run.result(LIMIT_S) == 0 and worker.wait(LIMIT_S) == 0


def test_a_forwarded_signal_counts_once(site):
    run, worker = app.echoed.send(), site.start(APP, stderr=subprocess.PIPE)
    assert worker.wait(LIMIT_S) == 0 and run.result(0) is None
    assert "works on queue q" in worker.stderr.read()


@pytest.mark.parametrize("options", ["{}", '{"concurrency": 2}'])
def test_a_hung_job_is_reported_and_delays_no_shutdown(site, options):
    site.variables["STOP_GRACE_S"] = "0.1"
    run, worker = app.hung.send(), site.start(APP, options, stderr=subprocess.PIPE)
    site.noted("hung")
    run.cancel()
    assert any("ignores its stop (cancelled)" in line for line in worker.stderr)
    worker.terminate()
    assert worker.wait(LIMIT_S) == 0


AT_ONCE = """
import signal, threading, time
from waybill import _signals

main, seen = threading.get_ident(), []

def stop_job():
    raise KeyboardInterrupt

def shut_down():
    {in_handler}
    seen.append("shutdown")

_signals.Signals(shut_down).install()
try:
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    signal.pthread_kill(main, signal.SIGTERM)
    {pending}
    signal.pthread_sigmask(signal.SIG_SETMASK, [])
    for _ in range(600):
        time.sleep(0.1)
except KeyboardInterrupt:
    print(*seen, "stopped")
"""


@pytest.mark.parametrize("moment", ["pending", "in_handler"])
def test_the_interrupt_of_a_job_swallows_no_sigterm(site, moment):
    steps = {"pending": "", "in_handler": "", moment: "_signals.call_in_handler(main, stop_job)"}
    assert site.python("-c", AT_ONCE.format(**steps)) == "shutdown stopped\n"


def test_a_reload_by_exec_strands_no_job(site):
    run = app.reloading.send()
    site.start(APP)
    assert run.result(LIMIT_S) is None


def test_the_process_of_the_session_is_replaced(site):
    run, worker = app.gated.send("job"), site.start(APP)
    site.noted("begin job")
    (keeper,) = children_of(worker.pid)
    os.kill(keeper, signal.SIGKILL)
    until("another process holds the session", lambda: children_of(worker.pid) - {keeper})
    run.cancel()
    assert app.leaf.send(7).result() == 7


def test_the_end_of_an_event_loop_releases_its_jobs(site):
    code = """
import asyncio, waybill
queue, begun = waybill.Queue("q"), asyncio.Event()

@queue.job
async def gated(job, name):
    begun.set()
    await asyncio.sleep(600)

async def main():
    worker = asyncio.create_task(queue.awork())
    await begun.wait()

asyncio.run(main())
"""
    run = app.gated.send("job")
    process = site.start("-Wdefault", "-c", code, stderr=subprocess.PIPE)
    output = process.stderr.read()
    assert process.wait() == 0 and "Warning" not in output and "Traceback" not in output, output
    assert resumed(site, run)[0] == 1


def test_the_heartbeat_timeout_is_the_length_of_a_stream(stack, tmp_path, monkeypatch):
    site = Cluster(stack, tmp_path)
    echo_on(queue := (link := site.link()).queue())
    monkeypatch.setenv("WAYBILL_HEARTBEAT_TIMEOUT_MS", "5")
    with pytest.raises(ValueError, match="must be from 1000"):
        queue.drain()
    monkeypatch.setenv("WAYBILL_HEARTBEAT_TIMEOUT_MS", "1000")
    site.work(queue)
    until("a second stream", lambda: link.count(b'"forMs":1000') > 1)


@pytest.mark.parametrize("library", [".", "lib/python3/site-packages"], ids=["target", "user"])
def test_the_test_server_is_found_where_pip_has_put_it(tmp_path, monkeypatch, library):
    (info := tmp_path / library / "waybill_server-1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Name: waybill-server\nVersion: 1\n")
    (info / "RECORD").write_text(f"{'../' * (2 if library == '.' else 3)}bin/waybill,,\n")
    (program := tmp_path / "bin/waybill").parent.mkdir()
    program.touch(0o755)
    monkeypatch.syspath_prepend(info.parent)
    monkeypatch.delenv("WAYBILL_SERVER_BINARY")
    assert waybill.testing._find_program() == str(program)
