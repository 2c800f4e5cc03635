"""A job's output. The kit has the cases that every library passes."""

import asyncio

import pytest
import waybill

APP = """
import asyncio, logging, waybill
queue = waybill.Queue("q", capture_logs=True)
log = logging.getLogger("shop")
log.propagate = False

@queue.job
def on_thread(job, name):
    job.write("begun\\n")
    log.info("below the level")
    log.warning("from %s", name)

@queue.job
async def on_loop(job, name):
    job.write("begun\\n")
    await asyncio.sleep(0.05)
    log.warning("from %s", name)
"""


@pytest.mark.parametrize("options", ["--concurrency 4", "--processes 2"])
def test_each_job_captures_its_own_records(site, options):
    (site.folder / "logged.py").write_text(APP)
    queue, runs = site.queue(), {}
    for tag in ("on_thread", "on_loop"):
        function = queue.job(name=tag)(lambda job, name: None)
        runs |= {name: function.send(name) for name in (f"{tag} 1", f"{tag} 2")}
    site.start("-m", "waybill", "logged", *options.split())
    for name, run in runs.items():
        begun, record = "".join(part.text for part in run.output()).splitlines()
        assert begun == "begun" and record.endswith(f" WARNING shop: from {name}")


CRASHING_APP = """
import os, pathlib, signal, time, waybill
queue = waybill.Queue("q", retries=0)

@queue.job
def talk(job):
    print("a long line of an earlier job in this process", file=job, flush=True)

@queue.job
def crash(job):
    job.write("begun ü, ")
    while not pathlib.Path("go").exists():
        time.sleep(0.005)
    job.write("last words")
    os.kill(os.getpid(), signal.SIGKILL)

@queue.job
def flood(job):
    for number in range(8000):
        job.write(f"{number:999}\\n")
    while not pathlib.Path("go").exists():
        time.sleep(0.005)
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_a_killed_child_keeps_the_end_of_long_output(site):
    (site.folder / "crashing.py").write_text(CRASHING_APP)
    run = site.queue(retries=0).job(name="flood")(lambda job: None).send()
    site.start("-m", "waybill", "crashing", "--processes", "1")
    text = ""
    for part in run.output():
        text += "…" * part.gap + part.text
        if len(text) >= 4 << 20:
            (site.folder / "go").touch()
    start, *_, tail = text.split("…")
    whole = "".join(f"{number:999}\n" for number in range(8000))
    # A call that was under way at the kill is repeated, which counts against the limit.
    assert whole.startswith(start) and len(start) > 3 << 20
    assert tail == whole[-(64 << 10) :]


def test_the_last_words_of_a_killed_child_are_kept(site):
    (site.folder / "crashing.py").write_text(CRASHING_APP)
    queue = site.queue(retries=0)
    talk, crash = (queue.job(name=tag)(lambda job: None) for tag in ("talk", "crash"))
    site.start("-m", "waybill", "crashing", "--processes", "1")
    talk.send().result()
    run = crash.send()
    first = next(run.output())
    (site.folder / "go").touch()
    rest = [(part.text, part.gap) for part in run.output(after=first.cursor)]
    assert (first.text, rest) == ("begun ü, ", [("last words", False)])
    assert "SIGKILL" in run.status().error


def test_a_reader_resumes_at_a_cursor_and_need_not_follow(site):
    queue = site.queue()

    @queue.job
    async def talk(job):
        job.write("one \udc80")
        while not (site.folder / "go").exists():
            await asyncio.sleep(0.02)
        job.write("two")

    run = talk.send()
    assert list(run.output(follow=False)) == []
    site.work(queue)
    first = next(run.output())
    assert (first.text, first.attempt, first.first) == ("one \\udc80", 1, True)
    assert list(run.output(follow=False)) == [first]
    (site.folder / "go").touch()

    async def rest():
        return [(part.text, part.first) async for part in run.aoutput(after=first.cursor)]

    assert asyncio.run(rest()) == [("two", False)]
    waybill.Job().write("A job that a test creates needs no server.")
