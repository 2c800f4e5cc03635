"""Spring's starter on job queues: with its defaults, and with the manual's remedy."""

import contextlib
import dataclasses
import json
import pathlib
from collections.abc import Iterator
from typing import Any

import cluster
import packages
import pytest
from harness import command, needs, ports, servers
from harness.fixtures import scratch
from harness.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("spring-queue")]

LIMIT_S = 240


@dataclasses.dataclass
class Application:
    """A Spring application with its server."""

    server: dict[str, Any]
    log: pathlib.Path

    def waybill(self, line: str) -> Any:
        variables = {
            "WAYBILL_ENDPOINT": self.server["endpoint"],
            "WAYBILL_CLUSTER": self.server["broker"],
        }
        done = command.attempt(command.WAYBILL, *line.split(), "--output", "json", env=variables)
        # The status of a failed job has an exit code of its own.
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def run_job(self, queue: str, body: str, state: str) -> None:
        """Sends a job, and waits until it has this state."""
        job = self.waybill(f"job send --queue {queue} --body {body}")["messageId"]
        line = f"job status --queue {queue} --id {job}"
        until(f"{body} is {state}", lambda: self.waybill(line)["state"] == state, LIMIT_S, 0.5)

    def starts(self, listener: str, body: str) -> int:
        return self.log.read_text().count(f"began {listener} {body}\n")


@pytest.fixture(scope="module", params=cluster.DOORS)
def application(request: pytest.FixtureRequest) -> Iterator[Application]:
    needs.programs(*needs.JAVA)
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(scratch(request)) / request.param
        folder.mkdir(exist_ok=True)
        port = ports.port()
        server = stack.enter_context(
            servers.standalone(
                folder,
                broker={"defaultMessageRequestMode": "POP"},
                sidecar={"remotingListenPort": port},
            )
        )
        found = Application(server, folder / "spring.log")
        for queue in ("pulled", "popped"):
            found.waybill(f"queue create {queue} --retries 1 --retry-delay 1s")
        address = {"broker": server["broker"], "sidecar": f"127.0.0.1:{port}"}[request.param]
        java = packages.java("spring", ["SpringQueue"], folder)
        output = stack.enter_context(found.log.open("w"))
        # Without an address, a client would look for its name server on the internet.
        variables = {"NAMESRV_ADDR": address}
        stack.enter_context(command.running(*java, address, stdout=output, env=variables))
        yield found


def test_a_listener_that_pulls_is_warned_of_and_has_the_queues_retries(
    application: Application,
) -> None:
    application.run_job("pulled", "bad", "failed")
    assert application.starts("Puller", "bad") == 2
    (warning,) = application.waybill("queue describe pulled")["warnings"]
    assert "setClientRebalance(false)" in warning


def test_the_remedy_gives_true_states_and_work_to_every_instance(application: Application) -> None:
    good_jobs = 0
    while not (application.starts("First", "good") and application.starts("Second", "good")):
        assert good_jobs < 100, "one instance gets every job"
        application.run_job("popped", "good", "succeeded")
        good_jobs += 1
    application.run_job("popped", "bad", "failed")
    assert application.starts("First", "bad") + application.starts("Second", "bad") == 2
    described = application.waybill("queue describe popped")
    assert (described["counts"]["succeeded"], described["counts"]["failed"]) == (good_jobs, 1)
    assert "warnings" not in described
