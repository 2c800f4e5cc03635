"""Jobs in child processes."""

import os
import signal
import subprocess

import fleet
import pytest
from harness import LIMIT_S
from harness.waiting import until
from support import is_alive, reaches


def loaded(site):
    return [int(line.split()[1]) for line in site.notes() if line.startswith("loaded")]


def test_each_child_loads_once_and_ctrl_c_lets_its_job_finish(site):
    runs = [fleet.video.send("video"), fleet.mail.send("mail")]
    worker = site.command("fleet --processes 2", stderr=subprocess.PIPE)
    site.noted("begin video")
    site.noted("begin mail")
    for child in loaded(site):
        os.kill(child, signal.SIGTERM)  # as systemd does
    os.killpg(worker.pid, signal.SIGINT)
    assert any("finishing" in line for line in worker.stderr)
    for gate in ("video", "mail"):
        (site.folder / gate).touch()
    assert worker.wait(LIMIT_S) == 0 and "Traceback" not in worker.stderr.read()
    assert sorted(run.result(0)[0] for run in runs) == sorted(loaded(site))
    assert not any(map(is_alive, loaded(site)))


def test_a_crash_costs_one_job_and_names_its_signal(site):
    neighbour = fleet.video.send("job")
    worker = site.command("fleet:videos --processes 2")
    site.noted("begin job")
    for how, text in {"segfault": "SIGSEGV", "kill": "SIGKILL", "exit": "exited with 3"}.items():
        assert text in reaches(fleet.crash.send(how), "failed").error
    (site.folder / "job").touch()
    assert neighbour.result(LIMIT_S)[1] == 1 and worker.poll() is None


def test_a_keyboard_interrupt_that_a_job_raises_fails_its_attempt(site):
    site.command("fleet:videos --processes 1")
    assert "KeyboardInterrupt" in reaches(fleet.crash.send("interrupt"), "failed").error
    assert [fleet.pid.send().result(LIMIT_S)] == loaded(site)


def test_a_cancel_ends_the_function_at_once_and_keeps_the_child(site):
    site.variables["STOP_GRACE_S"] = "200"
    run = fleet.hung.send("socket")
    site.command("fleet:videos --processes 1")
    child = int(site.note_of("hung")[0])
    run.cancel()
    site.noted("cleaned socket")
    assert fleet.pid.send().result(LIMIT_S) == child


@pytest.mark.parametrize("end", ["cancel", "kill"])
def test_no_process_of_a_hung_job_outlives_its_stop_or_its_worker(site, end):
    site.variables["STOP_GRACE_S"] = "0.1"
    run = fleet.hung.send("gil and subprocess")
    worker = site.command("fleet:videos --processes 1")
    pids = [int(pid) for pid in site.note_of("hung")]
    until("the job blocks", lambda: run.status().progress == 0.5)
    if end == "cancel":
        run.cancel()
        assert fleet.pid.send().result(LIMIT_S) not in pids
    else:
        worker.kill()
    until("the processes end", lambda: not any(map(is_alive, pids)))


def test_the_programs_of_an_interrupted_job_end_too(site):
    site.variables["STOP_GRACE_S"] = "200"
    run = fleet.shell.send()
    site.command("fleet:videos --processes 1")
    program = int(site.note_of("spawned")[0])
    run.cancel()
    until("the program ends", lambda: not is_alive(program))
    assert fleet.pid.send().result(LIMIT_S) == loaded(site)[1]


def test_a_stopped_job_saves_and_resumes_without_using_an_attempt(site):
    run = fleet.video.send("job")
    worker = site.command("fleet:videos --processes 1 --drain-timeout 100ms")
    site.noted("begin job")
    worker.terminate()
    assert worker.wait(LIMIT_S) == 0
    (site.folder / "job").touch()
    assert site.command("fleet:videos --processes 1 --max-jobs 1").wait(LIMIT_S) == 0
    assert run.result(0)[1:] == [1, "shutdown"]


def test_children_are_replaced_after_jobs_memory_or_death(site):
    site.command(
        "fleet:videos --processes 1 --max-jobs-per-process 2 --max-memory-per-process 150MiB"
    )
    pids = [fleet.pid.send(size).result(LIMIT_S) for size in (0, 0, 150, 0)]
    assert pids[0] == pids[1] and len(set(pids)) == 3
    os.kill(pids[-1], signal.SIGKILL)
    until("another child is ready", lambda: len(loaded(site)) == 4)
    assert fleet.pid.send().result(LIMIT_S) == loaded(site)[-1]


def test_a_child_runs_joins_and_knows_its_job(site):
    run = fleet.family.options(metadata={"user": "ann"}).send(3)
    site.command("fleet:videos --processes 1")
    assert run.result(LIMIT_S) == [3, {"user": "ann"}, True]


SCRIPT = """
import dataclasses, os, waybill
queue = waybill.Queue("q")

@dataclasses.dataclass
class Order:
    id: int

@queue.job
def ship(job, order: "Order") -> list:
    return [order.id, os.getpid()]
"""
GUARD = 'if __name__ == "__main__":\n    '


@pytest.mark.parametrize("words", [["script.py"], ["-m", "script"]])
def test_a_child_imports_the_main_script(site, words):
    main = "run = ship.send(Order(7)); queue.work(processes=1, max_jobs=1)\n"
    main += "    assert run.result(0)[0] == 7 and run.result(0)[1] != os.getpid()"
    (site.folder / "script.py").write_text(SCRIPT + GUARD + main)
    site.python(*words)


@pytest.mark.parametrize(
    ("main", "text"),
    [
        ("queue.work(processes=1)", "put work() under"),
        (GUARD + "queue.on_start(print); queue.work(processes=1)", "lacks queue q, or a part"),
        ("queue.on_start(lambda: 1 / 0)\n" + GUARD + "queue.work(processes=1)", "ZeroDivision"),
    ],
)
def test_a_child_that_cannot_start_ends_the_worker_before_any_job(site, main, text):
    (site.folder / "script.py").write_text(SCRIPT + main)
    worker = site.start("script.py", stderr=subprocess.PIPE)
    output = worker.stderr.read()
    assert worker.wait() == 1 and text in output and "before its first job" in output
    assert "works on queue" not in output


def test_a_replacement_that_hangs_in_its_start_is_reported_repeatedly(site):
    main = """
@queue.on_start
def load():
    while os.path.exists("loaded"):
        __import__("time").sleep(1)
    open("loaded", "w").close()

if __name__ == "__main__":
    waybill._processes.SLOW_START_S = 0.1
    ship.send(Order(7))
    queue.work(processes=1, max_jobs_per_process=1)
"""
    (site.folder / "script.py").write_text(SCRIPT + main)
    worker = site.start("script.py", stderr=subprocess.PIPE)
    assert any("works on queue" in line for line in worker.stderr)
    warnings = (line for line in worker.stderr if "still in its imports or on_start" in line)
    assert "after 0.1 s" in next(warnings) and "after 0.2 s" in next(warnings)


def test_a_child_that_gets_sigterm_while_it_loads_is_replaced(site):
    main = """
if __name__ == "__main__":
    ship.send(Order(7))
    queue.work(processes=1, max_jobs=1)
elif not os.path.exists("signalled"):
    open("signalled", "w").close()
    os.kill(os.getpid(), 15)
"""
    (site.folder / "script.py").write_text(SCRIPT + main)
    site.python("script.py")
    assert (site.folder / "signalled").exists()
