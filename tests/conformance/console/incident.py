"""A bad morning in three job queues, made by calls over HTTP."""

import json
from dataclasses import dataclass
from typing import Any

from harness import servers
from harness.command import waybill

MARKUP = "<img src=x onerror=window.ran=true>"
HOSTILE_TENANT = f'"{MARKUP}'
QUEUES = {
    "videos": "--tenant-concurrency-limit 2 --retries 0",
    "mails": "--retries 3 --retry-delay 1h",
    "reports": "",
}
TRACEBACK = 'Traceback (most recent call last):\n  File "tasks.py", line 7, in run\n    call()\n{}'


@dataclass
class Incident:
    """Sends jobs, and acts as their workers."""

    server: dict[str, str]

    def call(self, path: str, **fields: object) -> Any:
        status, answer = servers.fetch(self.server["endpoint"], f"/v1/{path}", json.dumps(fields))
        assert status == 200, answer
        return json.loads(answer)

    def command(self, *words: str) -> Any:
        return waybill(*words, "--broker", self.server["broker"])

    def send(self, queue: str, function: str, tenant: str, key: str, **arguments: object) -> None:
        body = json.dumps(arguments)
        self.call(f"topics/{queue}/messages", body=body, tag=function, tenant=tenant, keys=[key])

    def begin(self, queue: str) -> str:
        """Takes the next job, and returns the path of its lease."""
        options = {"invisibleMs": 3_600_000, "waitMs": 20_000, "max": 1, "worker": f"{queue}-7f9c"}
        (job,) = self.call(f"topics/{queue}/groups/{queue}/receive", **options)["messages"]
        return f"leases/{job['receiptHandle']}"

    def succeed(self, queue: str, result: str = "") -> None:
        self.call(f"{self.begin(queue)}/ack", result=result)

    def fail(self, queue: str, error: str, retry: bool = False, output: str = "") -> None:
        lease = self.begin(queue)
        if output:
            self.call(f"{lease}/output", **{"from": 0, "text": output})
        self.call(f"{lease}/nack", retry=retry, error=TRACEBACK.format(error))

    def happen(self) -> None:
        for queue, options in QUEUES.items():
            self.command("queue", "create", queue, *options.split())
        self.fail_videos()
        self.fail_mails()
        self.run_report()
        self.flood_videos()

    def fail_videos(self) -> None:
        for number, tenant in enumerate(["acme", "globex", "globex", "initech"]):
            self.send("videos", "thumbnail", tenant, f"still-{number}", path=f"in/{number}.mov")
            self.succeed("videos", f"out/{number}.jpg")
        for number, tenant in enumerate(["globex", "globex", "initech"]):
            self.send("videos", "transcode", tenant, f"film-{number}", path=f"in/{number}.mov")
            output = f"opening in/{number}.mov\r\x1b[1;32mframe 1200\x1b[0m of 9000\n{MARKUP}\n"
            self.fail("videos", f"TimeoutError: no frame for {30 + number} s", output=output)
        self.send("videos", MARKUP, HOSTILE_TENANT, "odd", path=MARKUP)
        self.fail("videos", f"ValueError: {MARKUP}")

    def fail_mails(self) -> None:
        for number in range(5):
            order = 4709 + number
            self.send("mails", "send_receipt", "acme", f"order-{order}", order=order)
            if number < 3:
                self.succeed("mails")
            else:
                self.fail("mails", f"SMTPError: mailbox {number}07 is busy", retry=True)

    def run_report(self) -> None:
        """The nightly job fans out to the queue of mails, and succeeds."""
        schedule = ["nightly", "--queue", "reports"]
        self.command("schedule", "create", *schedule, "--cron", "30 2 * * *", "--tag", "sum_up")
        self.command("schedule", "run", *schedule)
        lease = self.begin("reports")
        children = [{"body": json.dumps({"to": to}), "tag": "send_report"} for to in ("ann", "bob")]
        self.call(f"{lease}/joins/readers", queue="mails", children=children)
        self.call(f"{lease}/nack", until={"children": ["readers"]})
        for _ in children:
            self.succeed("mails")
        self.succeed("reports", "2 reports")

    def flood_videos(self) -> None:
        """One tenant has more jobs than its limit lets run."""
        for number in range(6):
            path = f"launch/{number}.mov"
            self.send("videos", "transcode", "acme", f"launch-{number}", path=path)
        for fraction in (0.25, 0.6):
            progress = {"fraction": fraction, "text": "encoding"}
            self.call(f"{self.begin('videos')}/extend", progress=progress)
