"""One worker for several queues, its limits, and jobs that hang."""

import asyncio
import signal
import socket
import subprocess
import threading
import time
from pathlib import Path

import fleet
import pytest
import waybill
from harness import LIMIT_S, ports
from harness.waiting import until
from support import Cluster, Link, children_of, echo_on, reaches


def test_queues_share_a_concurrency_a_name_a_keeper_and_a_clean_stop(site):
    first = [fleet.video.send("video"), fleet.mail.send("mail")]
    worker = site.command("fleet:videos fleet:mails --concurrency 2", stderr=subprocess.PIPE)
    site.noted("begin video")
    site.noted("begin mail")
    later = [fleet.video.send("video"), fleet.mail.send("mail")]
    names = {run.status().worker for run in first}
    assert len({name.partition("+")[0] for name in names}) == len(children_of(worker.pid)) == 1
    worker.terminate()
    assert any("finishing" in line for line in worker.stderr)
    for gate in ("video", "mail"):
        (site.folder / gate).touch()
    assert worker.wait(LIMIT_S) == 0
    assert [run.result(0) for run in first] == [[worker.pid, 1, None]] * 2
    assert all(run.status().state != "succeeded" for run in later)
    assert site.notes().count(f"loaded {worker.pid}") == 1


def test_a_death_with_a_job_of_each_queue_blames_neither_and_isolates_both(site):
    runs = [fleet.video.send("video"), fleet.mail.send("mail")]
    line = "fleet:videos fleet:mails --concurrency 2"
    worker = site.command(line)
    site.noted("begin video")
    site.noted("begin mail")
    worker.kill()

    def begun():
        return [note.split()[1] for note in site.notes() if note.startswith("begin")]

    site.command(line)
    until("a job begins again", lambda: len(begun()) >= 3)
    until("the other waits", lambda: sum(run.status().state == "running" for run in runs) == 1)
    assert len(begun()) == 3
    for gate in ("video", "mail"):
        (site.folder / gate).touch()
    assert all(run.result(LIMIT_S) for run in runs)


def test_a_backlog_starves_no_queue(site):
    queues, order = [site.queue("a"), site.queue("b"), site.queue("idle")], []
    functions = [queue.job(name="note")(lambda job, name: order.append(name)) for queue in queues]
    for name, function in zip("ab", functions, strict=False):
        for _ in range(10):
            function.send(name)
    waybill.work(*queues, max_jobs=10)
    assert len(order) == 10 and min(order.count("a"), order.count("b")) >= 4


def test_a_busy_worker_leaves_the_job_of_its_other_queue_to_others(site):
    busy, other, gate = site.queue("busy"), site.queue(), threading.Event()
    blocker, echo = busy.job(name="block")(lambda job: gate.wait(LIMIT_S)), echo_on(other)
    worker = threading.Thread(target=waybill.work, args=(busy, other), kwargs={"max_jobs": 2})
    worker.start()
    echo.send(0).result(LIMIT_S)
    reaches(blocker.send(), "running")
    run = echo.send(1)
    assert "startedAt" not in site.job(run.id) and other.drain() == 1
    assert run.result(0) == 1 and run.status().attempts == 1
    gate.set()
    worker.join(LIMIT_S)
    assert not worker.is_alive()


def test_the_queues_of_two_servers_share_the_slots_through_an_outage_of_one(stack, tmp_path):
    near, far = Cluster(stack, tmp_path / "near"), Cluster(stack, tmp_path / "far")
    queues = [near.queue(), far.queue()]
    echoes = [echo_on(queue) for queue in queues]
    worker = threading.Thread(target=waybill.work, args=queues, kwargs={"max_jobs": 3})
    worker.daemon = True
    worker.start()
    assert [echo.send(7).result(LIMIT_S) for echo in echoes] == [7, 7]
    far.sidecar.kill()
    assert echoes[0].send(8).result(LIMIT_S) == 8
    far.sidecar.start()  # The response to an ack may have been lost.
    worker.join(LIMIT_S)
    assert not worker.is_alive()


def test_a_stream_that_gets_no_response_is_followed_by_another_within_the_overlap(stack, tmp_path):
    site, times = Cluster(stack, tmp_path), []

    class LostSidecar(Link):
        def _pump(self, source, sink, pair):
            if source is pair[0] and b"/sessions HTTP" in source.recv(200, socket.MSG_PEEK):
                times.append(time.monotonic())
                if len(times) == 1:
                    return
            super()._pump(source, sink, pair)

    link = LostSidecar(ports.address(), site.endpoint)
    stack.callback(link.close)
    echo_on(queue := link.queue())
    site.work(queue)
    until("the second stream", lambda: len(times) > 1)
    assert times[1] - times[0] < 10


def test_a_further_idle_queue_costs_under_a_mebibyte(site):
    code = """
import sys, waybill
queues = [waybill.Queue(f"q{number}") for number in range(int(sys.argv[1]))]
for queue in queues:
    queue.job(name="nothing")(lambda job: None)
waybill.work(*queues)
"""

    def kibibytes(count):
        worker = site.start("-c", code, count, stderr=subprocess.PIPE)
        assert any(f"queue q{count - 1}\n" in line for line in worker.stderr)
        site.queue(f"q{count - 1}").job(name="nothing")(lambda job: None).send().result(LIMIT_S)
        pids = [worker.pid, *children_of(worker.pid)]
        return sum(4 * int(Path(f"/proc/{pid}/statm").read_text().split()[1]) for pid in pids)

    assert (kibibytes(21) - kibibytes(1)) / 20 < 1024


def test_a_worker_takes_no_more_than_its_jobs_and_lets_them_finish(site):
    queue = site.queue()

    @queue.job
    async def slow(job):
        await asyncio.sleep(0.2)

    runs = [slow.send() for _ in range(5)]
    asyncio.run(queue.awork(8, max_jobs=3, drain_timeout=0))
    assert sorted(run.status().state for run in runs) == ["succeeded"] * 3 + ["waiting"] * 2
    assert not any(site.job(run.id).get("startedAt") for run in runs if not run.status().attempts)


@pytest.mark.parametrize("concurrency", [1, 2])
def test_without_idle_time_a_worker_ends_once_its_queues_are_empty(site, concurrency):
    queue, other = site.queue(), site.queue("other")
    echo = echo_on(other)
    first = queue.job(name="first")(lambda job: echo.send(7).id)
    runs = [first.send() for _ in range(3)]
    waybill.work(queue, other, concurrency=concurrency, max_idle=0)
    assert [echo.get(run.result(0)).result(0) for run in runs] == [7] * 3


def test_a_running_job_is_no_idle_time(site):
    queue = site.queue()

    @queue.job
    async def chain(job, rest):
        await asyncio.sleep(4 * rest)
        return rest and (await chain.asend(0)).id

    run = chain.send(1)
    queue.work(max_idle=3)
    assert chain.get(run.result(0)).result(0) == 0


@pytest.mark.parametrize(("how", "concurrency"), [("socket", 1), ("loop", 2)])
def test_a_job_that_ignores_its_stop_is_interrupted(site, how, concurrency):
    site.variables["STOP_GRACE_S"] = "0.1"
    run = fleet.hung.send(how)
    worker = site.command(f"fleet:videos --concurrency {concurrency} --stop-timeout 100ms")
    site.note_of("hung")
    run.cancel()
    site.noted(f"cleaned {how}")
    assert fleet.pid.send().result(LIMIT_S) == worker.pid


def test_a_job_that_cleans_up_is_not_interrupted(site, monkeypatch, caplog):
    monkeypatch.setattr("waybill._worker.STOP_GRACE_S", 0.05)
    queue, steps = site.queue(), []

    @queue.job
    def tidy(job):
        tidy.get(job.id).cancel()
        until("the job is told", lambda: job.stopping, every_s=0.001)
        until("the grace ends", lambda: "ignores its stop" in caplog.text)
        threading.Event().wait(0.2)
        steps.append("cleaned")

    tidy.send()
    site.work(queue)
    until("the job has cleaned up", lambda: steps)


def test_a_slow_job_that_ignores_its_timeout_still_succeeds(site, monkeypatch, caplog):
    monkeypatch.setattr("waybill._worker.STOP_GRACE_S", 0.05)
    queue = site.queue(job_timeout=4, retries=0)

    @queue.job
    def slow(job):
        until("the worker warns", lambda: "ignores its stop" in caplog.text, every_s=0.01)
        for _ in range(20):
            threading.Event().wait(0.01)
        return "late"

    site.work(queue)
    run = slow.send()
    assert until("the late success", lambda: site.job(run.id).get("result")) == '"late"'


@pytest.mark.parametrize("how", ["native", "gil"])
def test_a_job_with_a_timeout_of_its_own_has_no_longer_grace(site, how):
    site.variables["STOP_GRACE_S"] = "0.1"
    worker = site.command("fleet:videos")

    def exit_code():
        # On a busy machine, a job can time out before it begins.
        counts = fleet.videos.counts()
        if counts["waiting"] + counts["running"] == 0:
            fleet.hung.options(job_timeout=2).send(how)
        return worker.poll()

    assert until("the worker exits", exit_code) in (1, signal.SIGXCPU)
    site.note_of("hung")


def test_a_job_that_gets_stuck_twice_fails_and_its_slots_are_shown(stack, tmp_path):
    site = Cluster(stack, tmp_path)
    site.variables |= {"STOP_GRACE_S": "0.1", "WAYBILL_HEARTBEAT_TIMEOUT_MS": "9000"}
    site.admin("queue create timed --job-timeout 3s --retries 50 --retry-delay 1s")
    run = site.queue("timed").job(name="hang")(lambda job, how: None).send("native")
    worker = site.command("fleet:timed --concurrency 8 --stop-timeout 100ms")
    failed = reaches(run, "failed")
    assert "poison job" in failed.error and failed.attempts < 6 and worker.poll() is None
    until("the slots show", lambda: "of 8 slots stuck" in site.admin("queue describe timed"))


@pytest.mark.parametrize(
    ("how", "concurrency", "text"),
    [
        ("socket", 2, "all jobs of the worker are stuck"),
        ("native", 1, "all jobs of the worker are stuck"),
        ("gil", 1, "in take_lock_twice"),
        pytest.param("gil after its stop", 1, "in take_lock_twice", marks=pytest.mark.soak),
    ],
)
def test_a_worker_with_only_stuck_jobs_exits_with_an_error(site, how, concurrency, text):
    site.variables["STOP_GRACE_S"] = "0.1"
    worker = site.command(f"fleet:timed --concurrency {concurrency}", stderr=subprocess.PIPE)

    def exit_code():
        # On a busy machine, a job can time out before it begins.
        counts = fleet.timed.counts()
        if counts["waiting"] + counts["running"] == 0:
            fleet.overdue.send(how)
        return worker.poll()

    assert until("the worker exits", exit_code) in (1, signal.SIGXCPU)
    assert text in worker.stderr.read()


@pytest.mark.parametrize("name", ["hold_gil", pytest.param("hold_loop", marks=pytest.mark.soak)])
def test_among_several_jobs_only_the_one_that_blocks_the_worker_is_poison(stack, tmp_path, name):
    site = Cluster(stack, tmp_path)
    site.variables["STOP_GRACE_S"] = "0.1"
    retries = "--retries 50 --retry-delay 1s --max-retry-delay 1s"
    site.admin(f"queue create timed --job-timeout 3s {retries}")
    queue = site.queue("timed")
    culprit = queue.job(name=name)(lambda job: None).send()
    bystander = queue.job(name="bystander")(lambda job: None).send()
    line = "fleet:timed --concurrency 2 --stop-timeout 100ms"
    workers = [site.command(line)]

    def has_failed():
        if workers[-1].poll() is not None:
            workers.append(site.command(line))
        return culprit.status().state == "failed"

    until("a first worker exits", lambda: has_failed() or len(workers) > 1)
    until("the blocking job fails", has_failed)
    assert "poison job" in culprit.status().error
    assert bystander.status().state != "failed"


def test_a_blocked_worker_with_a_sound_job_lives(site):
    site.variables["STOP_GRACE_S"] = "0.1"
    sound = fleet.video.send("job")
    worker = site.command("fleet:videos fleet:timed --concurrency 2")
    site.noted("begin job")
    reaches(fleet.overdue.send("gil"), "failed")
    with pytest.raises(subprocess.TimeoutExpired):
        worker.wait(3)
    assert sound.status().state == "running"


@pytest.mark.parametrize("options", ["", "--processes 1"])
@pytest.mark.parametrize("text", ["gil", "blocking"])
def test_the_last_progress_leaves_a_blocked_job(site, options, text):
    run = fleet.hung.send("gil") if text == "gil" else fleet.block_loop.send()
    site.command(f"fleet:videos {options}")
    until("the progress arrives", lambda: run.status().progress_text == text)


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("absent", "there is no module absent"),
        ("fleet.py", "write shop.jobs"),
        ("fleet:video", "it has: videos, mails, timed"),
        ("json", "has no queue with functions"),
        ("fleet --max-idle soon", "is not a number"),
        ("fleet --max-idle 1h30", "is not a number"),
        ("fleet --max-jobs 0", "--max-jobs must be at least 1"),
        ("fleet --max-memory-per-process 1GiB", "needs processes"),
        ("fleet --processes 2 --concurrency 3", "one job at a time"),
    ],
)
def test_the_command_explains_mistakes(line, text, capsys):
    from waybill._command import main

    with pytest.raises(SystemExit, match="2"):
        main(line.split())
    assert text in capsys.readouterr().err


def test_a_duration_may_have_several_units():
    from waybill._command import create_parser

    assert create_parser().parse_args(["fleet", "--max-idle", "1h30m500ms"]).max_idle == 5400.5


@pytest.mark.parametrize(("text", "code"), [("x", 2), ("0", 2), ("2\r", 0)])
def test_the_command_checks_the_variable_for_its_concurrency(site, text, code):
    site.variables["WAYBILL_CONCURRENCY"] = text
    worker = site.command("fleet:videos --max-idle 0", stderr=subprocess.PIPE)
    output = worker.stderr.read()
    assert worker.wait(LIMIT_S) == code and "Traceback" not in output
    assert ("WAYBILL_CONCURRENCY must be" in output) == bool(code)


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.SIG_IGN], ids=["terminal", "nohup"])
def test_the_command_drains_at_sighup_unless_that_is_ignored(site, stack, handler):
    stack.callback(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, handler))
    run, worker = fleet.video.send("job"), site.command("fleet:videos", stderr=subprocess.PIPE)
    site.noted("begin job")
    worker.send_signal(signal.SIGHUP)
    if handler == signal.SIG_DFL:
        assert any("finishing" in line for line in worker.stderr)
    (site.folder / "job").touch()
    assert run.result(LIMIT_S) == [worker.pid, 1, None]
    if handler == signal.SIG_IGN:
        assert fleet.pid.send().result(LIMIT_S) == worker.pid
        worker.terminate()
    assert worker.wait(LIMIT_S) == 0


def test_reloading_outlasts_a_broken_source_and_leaves_no_worker(site):
    source = "import waybill\nq = waybill.Queue('q')\nq.job(name='echo')(lambda job, value: {})\n"
    (file := site.folder / "edited.py").write_text(source.format(1))
    echo, command = echo_on(site.queue()), site.command("edited --reload", stderr=subprocess.PIPE)
    assert echo.send(0).result(LIMIT_S) == 1
    file.write_text("(")
    assert any("SyntaxError" in line for line in command.stderr)
    file.write_text(source.format(22))
    assert echo.send(0).result(LIMIT_S) == 22
    command.kill()
    command.stderr.read()  # It ends with the last process that has it.
