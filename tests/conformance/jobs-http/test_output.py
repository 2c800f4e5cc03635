"""The text that jobs write, over HTTP, by command and in the console."""

import contextlib
import http.client
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

from caller import Caller, Cluster, codes
from harness import LIMIT_S, ports, servers
from harness.command import WAYBILL, attempt, run, running
from harness.servers import fetch
from harness.waiting import until
from test_homes import Homes
from test_queues import FIRST_USE, JobQueue, Peers

LONG = {"invisibleMs": 600_000, "waitMs": 20_000}


def write(sidecar: Caller, job: Any, start: int, text: str, status: int = 200) -> Any:
    body = {"from": start, "text": text}
    return sidecar.call(f"leases/{job['receiptHandle']}/output", body, status)


def shown(part: Any) -> str:
    return f"[{part['attempt']}]" * part["first"] + "…" * part["gap"] + part["text"]


def follow(queue: JobQueue, name: str, after: str = "") -> Iterator[Any]:
    while True:
        page = queue.sidecar.call(f"{queue.group}/jobs/{name}/output?waitMs=10000&after={after}")
        yield from page["parts"]
        if page["ended"]:
            return
        after = page["next"]


def events(
    queue: JobQueue, name: str, last_id: str = "", query: str = ""
) -> Iterator[dict[str, str]]:
    connection = http.client.HTTPConnection(queue.sidecar.address, timeout=LIMIT_S)
    with contextlib.closing(connection):
        path = f"/v1/{queue.group}/jobs/{name}/events?include=output{query}"
        connection.request("GET", path, headers={"Last-Event-ID": last_id})
        event: dict[str, str] = {}
        for line in connection.getresponse():
            field, _, value = line.decode().rstrip("\n").partition(": ")
            event[field] = value
            if field == "data":
                yield event
                event = {}


def streamed(queue: JobQueue, name: str, last_id: str = "") -> str:
    *earlier, last = events(queue, name, last_id)
    assert last["event"] == "end"
    return "".join(shown(json.loads(it["data"])) for it in earlier if it["event"] == "output")


def test_readers_before_during_and_after_a_job_get_the_same(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    cluster = Peers(stack, folder, **FIRST_USE)
    queue = JobQueue(cluster, "q")
    sidecars = [cluster.sidecar, cluster.add_sidecar()]
    queue.send(messageId="a")
    with ThreadPoolExecutor() as pool:
        early = [pool.submit(streamed, queue, "a")]
        early.append(pool.submit(lambda: "".join(map(shown, follow(queue, "a")))))
        (first,) = queue.receive(**LONG)
        text = ""
        for number in range(40):
            # Each call is repeated through the other sidecar.
            for sidecar in sidecars:
                write(sidecar, first, len(text.encode()), f"ü{number}\n")
            text += f"ü{number}\n"
        seen = next(it for it in events(queue, "a") if it["event"] == "output")
        resumed = pool.submit(streamed, queue, "a", seen["id"])
        queue.report("nack", first, delayMs=0)
        (second,) = queue.receive(**LONG)
        refusal = write(queue.sidecar, first, 999, "stale", 409)
        assert refusal["error"]["code"] == "INVALID_RECEIPT_HANDLE"
        write(queue.sidecar, second, 0, "again")
        queue.report("ack", second)
        expected = f"[1]{text}[2]again"
        assert [reader.result() for reader in early] == [expected] * 2
        assert shown(json.loads(seen["data"])) + resumed.result() == expected
    owner = cluster.brokers[int(queue.status("a")["broker"][-1])].server
    owner.kill()
    owner.start()
    path = f"/v1/{queue.group}/jobs/a/output"
    until("the broker is back", lambda: fetch(queue.sidecar.address, path)[0] == 200)
    assert streamed(queue, "a") == expected
    # A stream has output only on request.
    assert b"again" not in fetch(queue.sidecar.address, f"/v1/{queue.group}/jobs/a/events")[1]


def test_a_write_wakes_its_follower(stack: contextlib.ExitStack, folder: Path) -> None:
    queue = JobQueue(Cluster(stack, folder, **FIRST_USE), "q")
    queue.send(messageId="a")
    (job,) = queue.receive(**LONG)
    parts = follow(queue, "a")
    began = time.monotonic()
    with ThreadPoolExecutor() as pool:
        for number in range(20):
            part = pool.submit(next, parts)
            queue.status("a")  # Most waits begin meanwhile.
            write(queue.sidecar, job, number, "x")
            assert part.result()["text"] == "x"
        # A reader that is not woken waits 10 s for each write.
        assert time.monotonic() - began < 40
        end = pool.submit(list, parts)
        queue.sidecar.call(f"{queue.group}/jobs/a/cancel", {})
        assert end.result() == []


def test_bad_calls_are_refused_one_by_one(stack: contextlib.ExitStack, folder: Path) -> None:
    queue = JobQueue(Cluster(stack, folder, **FIRST_USE), "q")
    queue.send(messageId="a")
    (job,) = queue.receive(**LONG)
    own = {"receiptHandle": job["receiptHandle"]}
    entries = [
        own | {"from": 0, "text": "kept"},
        own | {"text": "without from"},
        own | {"from": 4, "text": "x" * (2**20 + 1)},
        own | {"from": 2**64 - 1, "text": "far"},
    ]
    results = queue.sidecar.call("leases/output", {"entries": entries, "partial": True})["results"]
    assert codes(results) == ["OK", "BAD_REQUEST", "BAD_REQUEST", "OUTPUT_FULL"]
    queue.report("ack", job)
    assert "".join(map(shown, follow(queue, "a"))) == "[1]kept…"
    queue.sidecar.call(f"{queue.group}/jobs/none/output", status=404)
    queue.sidecar.call(f"{queue.group}/jobs/a/output?after=nonsense", status=400)
    queue.sidecar.call(f"{queue.group}/jobs/a/events?include=nonsense", status=400)


def test_a_follower_goes_with_its_job_to_another_home(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    homes = Homes(stack, folder, jobQueueHome="auto", **FIRST_USE)
    queue = JobQueue(homes, "q")
    queue.send(messageId="a")
    (job,) = queue.receive(**LONG)
    write(queue.sidecar, job, 0, "old home")
    parts = follow(queue, "a")
    assert shown(next(parts)) == "[1]old home"
    write(queue.sidecar, job, 8, ", unseen")
    queue.report("nack", job, delayMs=0)
    homes.run(f"queue move q --home {homes.other_than(homes.home('q'))} --wait")
    (job,) = queue.receive(**LONG)
    write(queue.sidecar, job, 0, "new home")
    queue.report("ack", job)
    # A job keeps its attempts in a move.
    assert "".join(map(shown, parts)) == ", unseen[2]new home"
    assert "".join(map(shown, follow(queue, "a"))) == "[1]old home, unseen[2]new home"


def test_what_a_program_prints_reaches_the_command_and_the_console(folder: Path) -> None:
    console = ports.address()
    with servers.standalone(folder, "--console-listen", console) as banner:
        at = ["--queue", "q", "--endpoint", banner["endpoint"]]
        run(WAYBILL, "job", "send", *at, "--key", "k", "--body", "x")
        # The two bytes of a letter arrive in two reads.
        script = r"printf '<b>one</b> \303'; sleep 0.1; printf '\274\n'; sleep 0.1; echo two >&2"
        work = ["work", *at, "--keep-output", "--max-jobs", 1, "--", "sh", "-c", script]
        assert run(WAYBILL, *work) == "<b>one</b> ü\n"
        for options in ([], ["--follow"]):
            printed = run(WAYBILL, "job", "output", *at, "--key", "k", *options)
            assert sorted(printed.splitlines()) == ["<b>one</b> ü", "two"]
        assert attempt(WAYBILL, "job", "output", *at, "--key", "none").returncode == 1

        job = json.loads(fetch(banner["endpoint"], "/v1/topics/q/groups/q/keys/k")[1])
        query = f"group=q&topic=q&broker={banner['broker']}&id={job['messageId']}"
        with build_opener(ProxyHandler({})).open(f"http://{console}/job?{query}") as page:
            assert "&lt;b&gt;one&lt;/b&gt; ü" in page.read().decode()


def test_a_note_of_the_command_begins_its_own_line(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    queue = JobQueue(Cluster(stack, folder, **FIRST_USE), "q")
    name = queue.send()
    (job,) = queue.receive(**LONG)
    for start, text in [(0, "half"), (10, "whole\n"), (20, "end")]:
        write(queue.sidecar, job, start, text)
    at = ["--endpoint", queue.sidecar.address, "--queue", "q", "--id", name]
    done = attempt(WAYBILL, "job", "output", *at)
    note = "--- some output is missing ---\n"
    assert (done.stdout, done.stderr) == ("halfwhole\nend", f"\n{note}{note}")


def test_a_job_writes_after_its_last_timeout(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    queue = JobQueue(Cluster(stack, folder, **FIRST_USE), "q", retries=0)
    name = queue.send(jobTimeoutMs=1000)
    (job,) = queue.receive(**LONG)
    until("the job has failed", lambda: queue.status(name)["state"] == "failed")
    write(queue.sidecar, job, 0, "traceback")
    assert streamed(queue, name) == "[1]traceback"


def test_a_reader_awaits_the_cleanup_of_a_cancelled_job_only_on_request(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    queue = JobQueue(Cluster(stack, folder, **FIRST_USE), "q")
    name = queue.send()
    (job,) = queue.receive(**LONG)
    path = f"{queue.group}/jobs/{name}"
    began = time.monotonic()
    queue.sidecar.call(f"{path}/cancel", {})
    assert queue.sidecar.call(f"{path}/output")["ended"]
    assert streamed(queue, name) == ""
    # A slow machine may have used up the time for the cleanup, but no end comes before it.
    has_ended = queue.sidecar.call(f"{path}/output?awaitCleanup=true")["ended"]
    assert not has_ended or time.monotonic() - began > 2.9
    write(queue.sidecar, job, 0, "cleanup")
    assert streamed(queue, name) == "[1]cleanup"
    *_, last = events(queue, name, query="&awaitCleanup=true")
    assert last["event"] == "end" and time.monotonic() - began > 2.9
    queue.sidecar.call(f"{path}/events?awaitCleanup=true", status=400)


def test_a_job_with_a_used_id_has_only_its_own_output(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    queue = JobQueue(Cluster(stack, folder, **FIRST_USE), "q")
    for text in ("monday", "tuesday"):
        queue.send(messageId="report")
        (job,) = queue.receive(**LONG)
        write(queue.sidecar, job, 0, text)
        queue.report("ack", job)
        assert streamed(queue, "report") == f"[1]{text}"


def test_the_end_of_what_a_program_prints_is_kept(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    queue = JobQueue(Cluster(stack, folder, **FIRST_USE), "q")
    name = queue.send()
    at = ["--endpoint", queue.sidecar.address, "--queue", "q"]
    whole = run(WAYBILL, "work", *at, "--keep-output", "--max-jobs", 1, "--", "seq", 1_000_000)
    done = attempt(WAYBILL, "job", "output", *at, "--id", name)
    is_cut_at_limits = done.stdout == whole[: 4 << 20] + whole[-(64 << 10) :]
    assert is_cut_at_limits and done.stderr.count("some output is missing") == 1


def test_the_last_line_of_a_program_waits_out_an_outage(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    cluster = Cluster(stack, folder, **FIRST_USE)
    queue, broker = JobQueue(cluster, "q"), cluster.brokers[0].server
    name = queue.send()
    at = ["--endpoint", queue.sidecar.address, "--queue", "q"]
    script = f"echo first; until [ -e {folder}/down ]; do sleep 0.05; done; echo last"
    with running(WAYBILL, "work", *at, "--keep-output", "--", "sh", "-c", script):
        next(follow(queue, name))
        broker.kill()
        (folder / "down").touch()
        time.sleep(6)
        broker.start()
        read = [WAYBILL, "job", "output", *at, "--id", name, "--follow"]
        until("the sidecar has found the broker", lambda: attempt(*read).returncode == 0)
        assert run(*read) == "first\nlast\n"
