"""What happens to a worker. No case knows its kind of worker, or what the table expects.

A case asserts what holds for all kinds, and returns what it saw in the words of the table. If those
have a time, it returns them with {} in its place, and the seconds that it measured.
"""

import contextlib
import os
import signal
import time

from forwarder import Forwarder
from harness import ports, servers

TIMEOUT_S = 15
# The sidecar finds a lease that has ended elsewhere within 16 s, and might then reuse its slot.
RECOUNT_S = 20


class Cases:
    """The cases for one kind. With `is_long`, leases have their default length, and waits too."""

    def __init__(self, scene, kind, is_long):
        self.scene, self.kind, self.is_long = scene, kind, is_long
        self.shared = [scene.sidecars[0]] + [scene.add_sidecar() for _ in range(kind.sidecars - 1)]
        # Both waits outlast a lease, a stream and `clientGoneAfter`.
        self.lease, self.outlast_s = ("", 100) if is_long else ("--invisible-duration 30s", 40)

    def create_group(self, options="", concurrency=1):
        own = self.kind.group_options.format(concurrency=concurrency)
        create = self.scene.create_queue if self.kind.is_library else self.scene.create_group
        create(f"{options} {own}")

    def route(self):
        return self.kind.route(self.scene, self.shared)

    def link(self):
        """Returns a network between a worker and its endpoint."""
        link = Forwarder(ports.address(), self.route())
        self.scene.stack.callback(link.close)
        return link

    def busy_worker(self, name, job, endpoint=None):
        self.scene.hold(job)
        self.scene.send(job)
        worker = self.kind(self.scene, name, endpoint or self.route())
        assert self.scene.begin(job).worker == name
        return worker

    def pair(self, options="", endpoint=None, job="job"):
        """Returns a worker that runs the job. A spare one runs "other", so it is surely up."""
        self.create_group(options)
        self.busy_worker("spare", "other")
        return self.busy_worker("first", job, endpoint)

    def finish(self, job):
        self.scene.release(job)
        self.scene.reaches(job)

    def attempts(self, job):
        return [event.attempt for event in self.scene.events("begin", job)]

    def moves_after(self, harm):
        self.finish("other")
        since = time.monotonic()
        harm()
        again = self.scene.begin("job", 2, limit_s=180)
        assert again.worker == "spare" and again.at > since
        self.finish("job")
        return "moves in {} s", again.at - since

    def killed(self):
        return self.moves_after(self.pair().processes[0].kill)

    def frozen(self):
        worker = self.pair()
        return self.moves_after(lambda: worker.signal_all(signal.SIGSTOP))

    def cut_off(self):
        link = self.link()
        self.pair(endpoint=link.address)
        return self.moves_after(link.silence)

    def pod_frozen(self):
        own = [self.scene.add_sidecar() for _ in self.shared]
        worker = self.pair(endpoint=self.kind.route(self.scene, own))

        def freeze():
            worker.signal_all(signal.SIGSTOP)
            for sidecar in own:
                sidecar.process.send_signal(signal.SIGSTOP)

        self.scene.let_pass(2)  # The sidecar reports a new worker within a second.
        return self.moves_after(freeze)

    def runs_for(self, seconds, job):
        self.scene.let_pass(seconds, unless=lambda: len(self.attempts(job)) > 1)
        status = self.scene.until("the server responds", lambda: self.scene.status(job))
        if (status["state"], status["attempts"]) != ("running", 1):
            self.scene.begin(job, 2)  # The lease is lost, and a late success must not hide that.
        self.finish(job)
        return "runs once" if self.attempts(job) == [1] else "runs again"

    def blocked(self):
        self.pair(self.lease, job="blocking")
        self.finish("other")
        # Each half of the five minutes outlasts the two minutes after which a client is forgotten.
        self.scene.let_pass(150 if self.is_long else 2)
        with self.scene.outage():
            pass
        return self.runs_for(150 if self.is_long else self.outlast_s, "blocking")

    def stopped(self):
        scene, process = self.scene, self.pair(self.lease).processes[0]
        process.terminate()
        scene.let_pass(self.outlast_s if self.is_long else 10)
        scene.send("next")
        self.finish("job")
        scene.until("the worker exits", lambda: process.poll() is not None)
        assert process.returncode == 0
        self.finish("other")
        scene.reaches("next")
        assert scene.begin("next")[:2] == ("spare", 1)
        return "finishes" if self.attempts("job") == [1] else "runs again"

    def cancelled(self):
        """The job is slow to stop, and the next one must neither run beside it nor wait for it."""
        scene = self.scene
        self.pair()
        scene.hold("job-cleanup")
        scene.send("next")
        since = time.monotonic()
        scene.cancel("job")
        scene.let_pass(RECOUNT_S, unless=lambda: self.attempts("next"))
        if self.attempts("next"):
            assert not os.path.exists(f"/proc/{scene.begin('job').pid}"), "two jobs share a slot"
        self.finish("other")
        scene.reaches("next")
        scene.reaches("job", "cancelled")
        assert self.attempts("job") == self.attempts("next") == [1]
        told = scene.events("told", "job")
        return ("is told in {} s", told[0].at - since) if told else "is not told"

    def times_out(self, since):
        scene = self.scene
        scene.let_pass(TIMEOUT_S + 30, unless=lambda: len(self.attempts("job")) > 1)
        if self.attempts("job") == [1]:
            return "runs on"
        again = scene.begin("job", 2)
        assert again.attempt == 2 and again.at - since > TIMEOUT_S / 2

        def is_told():
            return any(event.attempt == 1 for event in scene.events("told", "job"))

        scene.let_pass(RECOUNT_S, unless=is_told)
        self.finish("job")
        return "is retried, and told" if is_told() else "is retried, not told"

    def limited_pair(self, option):
        """Starts two workers, of which either runs the job: the limit leaves no time to choose."""
        self.create_group(f"{option} {TIMEOUT_S}s --retry-delays 1s")
        self.scene.hold("job")
        self.scene.send("job")
        for name in ("first", "spare"):
            self.kind(self.scene, name, self.route())
        return self.scene.begin("job")

    def timed_out(self):
        return self.times_out(self.limited_pair("--job-timeout").at)

    def stalled(self):
        self.scene.hold("job-progress")
        self.limited_pair("--stall-timeout")
        self.scene.let_pass(TIMEOUT_S + 5)
        assert self.attempts("job") == [1], "progress has not kept the job"
        self.scene.release("job-progress")
        return self.times_out(time.monotonic())

    def sick(self):
        scene, backlog = self.scene, [f"backlog-{number}" for number in range(30)]
        self.create_group("--retry-max-times 2 --retry-delays 1s")
        self.busy_worker("sound", "other")
        for job in backlog:
            scene.send(job)
        scene.let_pass(2)  # The sidecar reports a new worker within a second.
        self.kind(scene, "sick", self.route())
        # The jobs might be bad ones, so each gets its first attempt while the sound worker is busy.
        for job in backlog:
            scene.begin(job)
        scene.let_pass(3)  # Both retries of every job would have run by now.
        self.finish("other")
        for job in backlog:
            scene.reaches(job)
        assert "jobs in a row" in scene.admin(f"group describe {scene.group}")
        begun = scene.events("begin", "backlog")
        retries = sum(event.worker == "sick" and event.attempt > 1 for event in begun)
        return "others take over" if retries <= len(backlog) / 2 else f"{retries} retries fail"

    def poison(self):
        scene, neighbours = self.scene, [f"neighbour-{number}" for number in range(3)]
        jobs = [*neighbours, "poison"]
        self.create_group("--retry-max-times 2 --retry-delays 1s", len(jobs))
        for job in jobs:
            scene.hold(job)
            scene.send(job)
        worker = self.kind(scene, "first", self.route(), len(jobs))
        for job in jobs:
            scene.begin(job)
        scene.release("poison")
        scene.until("it kills", lambda: any(process.poll() for process in worker.processes))
        for job in neighbours:
            scene.release(job)

        def outcome():
            worker.revive()
            if max(self.attempts("neighbour")) > 1:
                return "all lose attempts"
            has_ended = len(scene.events("end", "neighbour")) >= len(neighbours)
            return has_ended and scene.status("poison")["state"] == "failed" and "is isolated"

        if (seen := scene.until("the jobs end", outcome)) == "is isolated":
            for job in neighbours:
                scene.reaches(job)
        return seen

    def outlives(self, job, options):
        """The only worker gets a job that never returns. Revived if necessary, it runs the next."""
        scene = self.scene
        self.create_group(f"--retry-max-times 0 {options}")
        scene.send(job)
        worker = self.kind(scene, "first", self.route())
        process, begun = worker.processes[0], scene.begin(job)
        scene.send("next")

        def goes_on():
            worker.revive()
            return self.attempts("next") and scene.status(job)["state"] == "failed"

        scene.until("the queue goes on", goes_on, 180)
        scene.reaches("next")
        assert scene.begin("next").pid != begun.pid and self.attempts("next") == [1]
        assert process.poll() != 0
        return "its process is replaced" if process.poll() is None else "the worker exits"

    def hung(self):
        return self.outlives("hung", f"--job-timeout {TIMEOUT_S}s")

    def crashed(self):
        return self.outlives("crashing", "")

    def rolled_out(self):
        scene = self.scene
        self.create_group("--retry-max-times 0")
        scene.send("job", body={"name": "job", "language": "fi"})
        self.kind(scene, "old", self.route())
        scene.until("the old worker has seen it", lambda: scene.status("job").get("unknownSince"))
        self.kind(scene, "new", self.route())
        scene.reaches("job")
        begun = [event[:2] for event in scene.events("begin", "job")]
        return "waits for new code" if begun == [("new", 1)] else f"begins as {begun}"

    def survives(self, outage, endpoint=None):
        """One job ends during the outage, and one long after it. Both workers then work on."""
        scene = self.scene
        self.pair(self.lease, endpoint)
        scene.let_pass(2)  # A lease from the last half second before a crash is not adopted.
        with outage:
            scene.release("other")
        seen = self.runs_for(self.outlast_s, "job")
        scene.reaches("other")
        assert self.attempts("other") == [1]
        for job in ("next-1", "next-2"):
            scene.hold(job)
            scene.send(job)
        assert scene.begin("next-1").worker != scene.begin("next-2").worker
        return seen

    def sidecar_crash(self):
        return self.survives(self.scene.outage(*self.shared))

    def broker_crash(self):
        return self.survives(self.scene.outage(self.scene.broker))

    def server_crash(self):
        return self.survives(self.scene.outage())

    def server_restart(self):
        return self.survives(self.scene.outage(end=servers.Node.stop))

    def reset(self):
        link, outage = self.link(), contextlib.ExitStack()
        outage.callback(link.cut)
        return self.survives(outage, link.address)
