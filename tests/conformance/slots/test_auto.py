"""Published push consumers in a group with the default slots: no overload, and no second run."""

import time

import pytest
from harness import LIMIT_S, command, needs, servers
from harness.waiting import until
from house import Client

pytestmark = pytest.mark.soak
# By then, every guess has risen as far as it will.
GUESSES_S = 10


class Queue:
    def __init__(self, folder, stack):
        self.folder, self.stack, self.workers = folder, stack, []
        self.broker = stack.enter_context(servers.broker(folder))
        self.sidecar = stack.enter_context(servers.sidecar(folder, self.broker.address))

    def fill(self, count, *settings):
        broker = ["--broker", self.broker.address]
        command.waybill("topic", "create", "t", *broker)
        command.waybill("group", "create", "g", *settings, *broker)
        send = ["message", "send", "--topic", "t", "--lines", "--endpoint", self.sidecar.address]
        command.run(command.WAYBILL, *send, input="job\n" * count)

    def start_worker(self, kind, **options):
        logs = self.folder / f"worker-{len(self.workers)}"
        worker = Client(needs.client(kind), self.sidecar.address, logs)
        self.stack.callback(worker.kill)
        self.workers.append(worker)
        worker.push("c", "g", "t", **options)
        return worker

    def worker(self, kind, **options):
        """Returns a push consumer once it has begun a job."""
        worker = self.start_worker(kind, **options)
        until("the worker begins a job", lambda: worker.events("c"))
        return worker

    def count(self, state):
        return self.broker.metric(f"rocketmq_consumer_{state}_messages")

    def runs(self):
        return [event["id"] for worker in self.workers for event in worker.events("c")]

    def assert_each_runs_once(self, count):
        def is_decided():
            runs = self.runs()
            return self.count("lag") == 0 or len(runs) > len(set(runs))

        until("all jobs are done", is_decided, 3 * LIMIT_S, every_s=1)
        assert len(self.runs()) == len(set(self.runs())) == count


@pytest.fixture
def queue(folder, stack):
    return Queue(folder, stack)


@pytest.mark.parametrize("renew", ["on", "off"])
def test_node_runs_twenty_jobs_at_once(queue, renew):
    queue.fill(180, "--renew", renew)
    queue.worker("node", hold=True)
    until("20 jobs run", lambda: len(queue.runs()) >= 20)
    time.sleep(GUESSES_S)
    # After 30 s without an ack, one more job tests whether the others have arrived.
    assert len(queue.runs()) <= 21


@pytest.mark.parametrize("kind", ["python", "java"])
def test_a_pool_gets_64_jobs_and_leaves_the_rest_to_a_later_worker(queue, kind):
    queue.fill(180)
    queue.worker(kind, threads=4, hold=True)
    until("64 jobs are leased", lambda: queue.count("inflight") >= 64)
    time.sleep(GUESSES_S)
    assert queue.count("inflight") == 64
    queue.worker(kind, threads=4, hold=True)
    until("all threads are busy", lambda: len(queue.runs()) == 8)


@pytest.mark.parametrize("kind", ["python", "java"])
@pytest.mark.parametrize(("threads", "jobs"), [(1, 24), (4, 80)])
def test_no_job_runs_twice_with_renewal_off(queue, kind, threads, jobs):
    queue.fill(jobs, "--renew", "off", "--consume-timeout-minutes", "1")
    queue.worker(kind, threads=threads, work_s=8)
    # The first may have buffered all jobs. This one would get any whose lease expires there.
    queue.start_worker(kind, threads=threads, work_s=8)
    queue.assert_each_runs_once(jobs)


@pytest.mark.parametrize("kind", ["python", "java"])
def test_all_threads_begin_a_job_with_renewal_off(queue, kind):
    queue.fill(20, "--renew", "off")
    queue.worker(kind, threads=20, hold=True)
    until("20 jobs run", lambda: len(queue.runs()) == 20)


@pytest.mark.parametrize("kind", ["python", "java"])
def test_a_worker_that_stops_keeps_the_jobs_that_it_still_runs(queue, kind):
    queue.fill(100, "--invisible-duration", "30s")
    stopping = queue.worker(kind, threads=4, work_s=4)
    until("its buffer is full", lambda: queue.count("inflight") >= 60)
    stopped = stopping.start("close", name="c")
    queue.worker("python")
    stopped(2 * LIMIT_S)
    queue.assert_each_runs_once(100)
