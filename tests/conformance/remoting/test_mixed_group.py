"""One group moves from the Python gRPC client to the Go remoting client, runs both, and returns."""

import base64
import pathlib
import subprocess
from collections.abc import Callable, Iterator

import clients
import packages
import pytest
from cluster import SEND_V2, Cluster, call, create_topic
from harness import needs
from harness.fixtures import Story, scratch
from harness.waiting import until

import remoting

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("mixed")]

NAME, LIMIT_S = "mixed", 180


def phases(cluster: Cluster, agent: clients.Agent, log: pathlib.Path) -> Iterator[str]:
    """After each phase, every message must have been finished exactly once."""
    sent: list[str] = []
    acked: list[str] = []

    def send(count: int) -> None:
        for address in list(cluster.brokers.values()) * count:
            sent.append(f"{len(sent):04}")
            call(address, SEND_V2, remoting.send_header(NAME, sent[-1]), sent[-1].encode())

    def receive(skipped: int = 0) -> None:
        answer = agent.start("receive", name=NAME, max=16, invisible_s=20)(LIMIT_S)
        for message in answer["messages"][skipped:]:
            agent.start("ack", name=NAME, ref=message["ref"])(LIMIT_S)
            acked.append(base64.b64decode(message["body"]).decode())

    def finished() -> list[str]:
        return sorted(acked + log.read_text().split()[3::4])

    def finish(step: Callable[[], None]) -> None:
        until("all are finished", lambda: set(finished()) >= set(sent) or step(), LIMIT_S)
        assert finished() == sent

    send(20)
    # The unacknowledged messages are gaps below acknowledged ones.
    receive(skipped=3)
    assert acked
    yield "grpc-first"
    command = [*packages.go(), "member", cluster.name_servers["sidecar"], NAME]
    with (
        open(log, "wb") as out,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=out, stderr=subprocess.DEVNULL),
    ):
        finish(lambda: None)
        yield "then-remoting"
        for _ in range(4):
            send(10)
            receive()
        finish(receive)
        yield "both-at-once"
        # The client records a message as finished only after it has printed it.
        receive()
    send(20)
    finish(receive)
    yield "back-to-grpc"


@pytest.fixture(scope="module")
def story(request, both):
    needs.programs("go")
    create_topic(both, NAME)
    with scratch(request) as folder:
        agent = clients.Agent(needs.client("python"), both.grpc, folder)
        try:
            names = {"name": NAME, "group": NAME, "topic": NAME, "filter": "*"}
            agent.start("consumer", **names, await_s=5, credentials=["app", "app-secret"])(LIMIT_S)
            with Story(phases(both, agent, folder / NAME)) as told:
                yield told
        finally:
            agent.stop()


@pytest.mark.parametrize("phase", ["grpc-first", "then-remoting", "both-at-once", "back-to-grpc"])
def test_each_message_is_finished_once(story, phase):
    story.reach(phase)
