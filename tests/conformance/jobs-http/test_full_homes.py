"""Job queues move to a broker whose log is at its limit."""

import contextlib
from pathlib import Path

from caller import codes
from harness.waiting import until
from test_floods import LARGE, MIB
from test_homes import Homes
from test_queues import FIRST_USE, JobQueue, command


def start(stack: contextlib.ExitStack, folder: Path, log_bytes: int) -> Homes:
    log = {"mappedFileSizeCommitLog": MIB, "logBytesMax": log_bytes, "maxMessageSize": MIB // 4}
    return Homes(stack, folder, jobQueueHome="auto", **FIRST_USE | log)


def send_large(queue: JobQueue) -> None:
    until("the queue accepts a job", lambda: codes(queue.send_list([LARGE])) == ["OK"])


def reasons(homes: Homes, queue: str) -> dict[str, str]:
    described = homes.sidecar.call(f"queues/{queue}?include=reasons")
    return {reason["reason"]: reason["sentence"] for reason in described["reasons"]}


def test_ended_jobs_keep_no_queue_away(stack: contextlib.ExitStack, folder: Path) -> None:
    homes = start(stack, folder, 4 * MIB)
    busy, other = JobQueue(homes, "busy"), JobQueue(homes, "other", tenantRateLimit="1/m")
    other.send("waits", tenant="acme")
    # These reach the last of the log's four segments.
    for _ in range(35):
        send_large(busy)
        busy.finish(1)
    home = homes.home("busy")
    homes.run(f"queue move other --home {home} --wait")
    (job,) = until("the job is delivered", other.receive)
    assert job["body"] == "waits"
    assert "from each broker separately" not in homes.broker(home).server.log.read_text()


def test_a_blocked_move_says_why_and_goes_on_later(
    stack: contextlib.ExitStack, folder: Path
) -> None:
    homes = start(stack, folder, 10 * MIB)
    queue = JobQueue(homes, "q")
    for _ in range(90):
        send_large(queue)
    home = homes.other_than(homes.home("q"))
    # The jobs do not fit beside these messages, even with the segments that a burst may add.
    command(homes.broker(home), "topic create plain")
    for _ in range(90):
        homes.sidecar.call("topics/plain/messages", LARGE)
    homes.run(f"queue move q --home {home}")
    sentence = until("the reason", lambda: reasons(homes, "q").get("move_blocked"))
    assert "give it more space" in sentence
    command(homes.broker(home), "topic delete plain")
    until("the move ends", lambda: homes.holders("q") == [home])
    assert queue.counts() == {"waiting": 90}
