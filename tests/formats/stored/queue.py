"""A job queue over HTTP, as a worker without a library sees it."""

import contextlib

from stored.expect import WEEK_MS, same
from stored.server import quote


class Queue:
    """A job queue, or a topic with a group. A job's name is its id, and by default its body."""

    def __init__(self, server, name, group=None):
        self.server, self.call, self.attempt, self.name = server, server.call, server.attempt, name
        self.path, self.topic = f"queues/{quote(name)}", f"topics/{quote(name)}"
        self.group = f"groups/{quote(group or name)}"
        self.jobs = f"{self.topic}/{self.group}"

    def describe(self):
        return self.call("GET", self.path)

    def send(self, name, **fields):
        return self.call(
            "POST",
            f"{self.topic}/messages",
            **{"messageId": name, "once": True, "body": name, "tag": "encode"} | fields,
        )

    def status(self, name, *fields):
        status = self.call("GET", f"{self.jobs}/jobs/{quote(name)}")
        return tuple(status.get(field) for field in fields) if fields else status

    def state(self, name):
        code, status = self.attempt("GET", f"{self.jobs}/jobs/{quote(name)}")
        return status["state"] if code == 200 else code

    def listed(self, state, condition=""):
        names, cursor = [], ""
        while True:
            answer = self.call(
                "GET",
                f"{self.jobs}/jobs?state={state}&max=200{condition and '&'}{condition}{cursor}",
            )
            names += [job["messageId"] for job in answer["jobs"]]
            if not answer.get("next"):
                return sorted(names)
            cursor = f"&cursor={quote(answer['next'])}"

    def act(self, action, **selection):
        return self.call("POST", f"{self.jobs}/{action}", **selection)["jobs"]

    def receive(self, seconds=1.5):
        """Leases the next job for a week, if one comes."""
        return next(
            iter(
                self.call(
                    "POST",
                    f"{self.jobs}/receive",
                    waitMs=int(seconds * 1000),
                    invisibleMs=WEEK_MS,
                    worker="sample",
                )["messages"]
            ),
            None,
        )

    def take(self, name):
        job = self.receive(20) or self.receive(20)
        same(f"the next job of {self.name}", job and job["messageId"], name)
        return job

    def report(self, job, kind, **fields):
        return self.call(
            "POST",
            f"leases/{job if isinstance(job, str) else job['receiptHandle']}/{kind}",
            **fields,
        )

    def finish_all(self, least=0):
        """Acknowledges one job after another with its body as the result, and returns them."""
        found = []
        while job := self.receive(20 if len(found) < least else 1.5):
            self.report(job, "ack", result=f"{job['body']} done")
            found.append(job)
        return found

    def output(self, name, after=""):
        """Returns the attempt, the mark of a gap and the text of each stretch."""
        stretches = []
        while True:
            answer = self.call("GET", f"{self.jobs}/jobs/{quote(name)}/output{after}")
            for part in answer["parts"]:
                if stretches and stretches[-1][0] == part["attempt"] and not part["gap"]:
                    stretches[-1][2] += part["text"]
                else:
                    stretches.append([part["attempt"], part["gap"], part["text"]])
            if not answer["more"]:
                return stretches
            after = f"?after={quote(answer['next'])}"

    @contextlib.contextmanager
    def session(self, name):
        with self.server.response(
            "POST", f"{self.group}/sessions", session=name, forMs=3_600_000
        ) as stream:
            assert b"ready" in stream.read1(), f"session {name}: {stream.status}"
            yield
