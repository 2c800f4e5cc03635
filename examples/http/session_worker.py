"""A worker with a session. A child process holds the stream, so a job may hold the GIL."""

import json
import os
import socket
import subprocess
import sys
from pathlib import Path
from threading import Event, Thread

import jobs


def main(work: jobs.Work, concurrency: int = 1) -> None:
    name, path = f"{socket.gethostname()}@{os.urandom(8).hex()}", f"groups/{jobs.GROUP}/sessions"
    command = [sys.executable, str(Path(__file__).with_name("session_stream.py")), str(os.getpid())]
    command += [f"{jobs.API}/{path}", json.dumps({"session": name, "concurrency": concurrency})]
    child = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
    events = (line.split(" ", 1) for line in child.stdout or ())
    stops: dict[str, Event] = {}

    def pass_stops() -> None:
        for event, data in events:
            if event == "stop" and (stop := stops.get(json.loads(data)["delivery"])):
                stop.set()
        jobs.draining.set()  # Without the child, nothing keeps a lease.

    def handle(job: jobs.Job) -> None:
        stop = stops[job["delivery"]] = Event()
        jobs.run(work, job, stop)
        del stops[job["delivery"]]

    next(events)  # The first event is `ready`.
    Thread(target=pass_stops, daemon=True).start()
    jobs.receive(handle, concurrency, session=name)
    child.kill()
    jobs.call(f"{path}/{name}", {}, until=jobs.draining, method="DELETE")


if __name__ == "__main__":
    main(jobs.greet)
