"""What the library reads from a server's responses, instead of asking again."""

import asyncio
import http.server
import json
import re
import threading

import pytest
import waybill
from harness import LIMIT_S
from support import Cluster, echo_on
from waybill._batching import Batcher


def test_a_conflict_and_a_malformed_entry_cost_no_further_request(stack, tmp_path):
    link = Cluster(stack, tmp_path).link()
    echo = echo_on(queue := link.queue())
    other = queue.job(name="other")(lambda job: None)
    echo.options(id="taken").send(1)
    link.requests.clear()

    async def send_three():
        far = echo.options(delay=1e17)
        sends = echo.asend(1), other.options(id="taken").asend(), far.asend(1)
        return await asyncio.gather(*sends, return_exceptions=True)

    sound, conflict, malformed = asyncio.run(send_three())
    assert (conflict.code, malformed.code) == ("KEY_CONFLICT", "BAD_REQUEST")
    assert (link.count(b"/messages/batch"), link.count(b"GET ")) == (1, 0)
    assert sound.status().state == "waiting"


def test_many_jobs_that_end_at_once_share_two_requests_for_the_next(stack, tmp_path):
    link, slots = Cluster(stack, tmp_path).link(), 80
    queue, begun, gates = link.queue(), [], [asyncio.Event(), asyncio.Event()]

    @queue.job
    async def meet(job):
        begun.append(job.id)
        gate = gates[(len(begun) - 1) // slots]
        if len(begun) % slots == 0:
            gate.set()
        await gate.wait()

    async def fill_all_slots_twice():
        await asyncio.gather(*(meet.asend() for _ in range(2 * slots)))
        await queue.awork(concurrency=slots, max_jobs=2 * slots)

    asyncio.run(asyncio.wait_for(fill_all_slots_twice(), LIMIT_S))
    asked = re.findall(rb'"next":{[^}]*"max":(\d+)', b"".join(link.requests))
    assert max(map(int, asked)) == slots // 2


def test_only_a_full_request_overtakes_the_one_in_flight():
    requests = []

    async def submit_all():
        has_response = asyncio.Event()

        async def call(entries):
            requests.append(b"".join(entries))
            await has_response.wait()
            return [{}] * len(entries)

        batcher, futures = Batcher(call, LIMIT_S, entries_max=3), []
        for letter in b"abcdef":
            futures.append(batcher.submit(bytes([letter])))
            await asyncio.sleep(0)
        assert requests == [b"a", b"bcd"]
        has_response.set()
        await asyncio.gather(*futures)

    asyncio.run(submit_all())
    assert requests == [b"a", b"bcd", b"ef"]


class OlderServer(http.server.BaseHTTPRequestHandler):
    """Responds like a sidecar of 0.4.0."""

    queue = {"name": "q", "created": False, "paused": False, "settings": {"retries": 3}}

    def do_PUT(self):
        self.respond(200, self.queue)

    def do_POST(self):
        error = {"code": "BAD_REQUEST", "message": "unknown field `partial`", "retryable": False}
        self.respond(400, {"error": error})

    def respond(self, status, fields):
        self.rfile.read(int(self.headers["content-length"]))
        body = json.dumps(fields).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class HalfUpgraded(OlderServer):
    """A balancer that passes only the first call to a new sidecar."""

    queue = OlderServer.queue | {"apiLevel": 2}


@pytest.mark.parametrize("kind", [OlderServer, HalfUpgraded])
def test_an_older_server_is_named_at_once(stack, kind):
    server = stack.enter_context(http.server.ThreadingHTTPServer(("127.0.0.1", 0), kind))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    stack.callback(server.shutdown)
    client = waybill.Client(f"127.0.0.1:{server.server_port}", timeout=LIMIT_S)
    echo = echo_on(queue := waybill.Queue("q", client=client))
    for call in (lambda: echo.send(1), queue.drain):
        with pytest.raises(waybill.Rejected, match="older than this library") as rejected:
            call()
        assert rejected.value.code == "SERVER_TOO_OLD"


def test_a_worker_that_must_end_in_an_outage_names_its_finished_job(
    stack, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr("waybill._worker.STOP_GRACE_S", 0.5)
    cluster = Cluster(stack, tmp_path)
    queue = cluster.queue()
    is_down = threading.Event()

    @queue.job
    def last(job):
        cluster.brokers[0].kill()
        is_down.set()

    async def work_until_the_outage():
        worker = asyncio.create_task(queue.awork(drain_timeout=0))
        await asyncio.to_thread(is_down.wait, LIMIT_S)
        worker.cancel()
        await asyncio.wait([worker])

    run = last.send()
    asyncio.run(work_until_the_outage())
    assert f"job {run.id} (last, attempt 1) has ended, but the server has not" in caplog.text
