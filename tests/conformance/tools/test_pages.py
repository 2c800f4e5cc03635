"""Runs Pages.java against a broker without topics, with empty ones and with traffic."""

import json
import subprocess

import pytest
import remoting
import toolbox
from harness.command import WAYBILL, running
from harness.fixtures import Story
from harness.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("pages")]

VIEW_BROKER_STATS_DATA = 315
EMPTY = {"brokers": 1, "topics": 1, "groups": 3}
# Ten messages: `live` has consumed them, `grpc` has leased one, and `unused` never ran.
FULL = EMPTY | {"stored": 10, "listed": 10, "lag": 10, "producers": 1}
FULL |= {"online:live": 1, "online:grpc": 1, "CONSUMED": 2, "NOT_CONSUME_YET": 2}
FULL |= {"TOPIC_PUT_NUMS": 10, "BROKER_PUT_NUMS": 10, "GROUP_GET_NUMS": 11, "BROKER_GET_NUMS": 11}
FULL |= {"TOPIC_PUT_SIZE": True, "GROUP_GET_SIZE": True}
USER_ROW = "shopfront null Super enable"
ACL_ROW = "User:shopfront Custom Topic:orders [Sub] [] Allow"
READS = {
    "listUser": USER_ROW,
    "getUser -u shopfront": USER_ROW,
    "listAcl": ACL_ROW,
    "getAcl -s User:shopfront": ACL_ROW,
}
STATES = {"bare": {"brokers": 1}, "empty": EMPTY, "full": FULL, "grpc-group-is-listed": True}


@pytest.mark.parametrize("command", READS, ids=lambda command: command.split()[0])
def test_acl_page(agent, folder, command):
    """A read of the dashboard's ACL page, made by mqadmin 5."""
    # The agent signs with these keys.
    user = {"accessKey": "shopfront", "secretKey": "00420815", "superUser": True}
    user["permissions"] = [{"topic": "orders", "actions": ["SUB"]}]
    file = folder / "listed-users.yaml"
    file.write_text(json.dumps({"users": [user]}))
    with toolbox.waybill(folder, authenticationEnabled="true", usersFilePath=file) as server:
        output = agent.call("mqadmin", server, *command.split(), "-b", server.broker)
    assert READS[command] in " ".join(output.split())


def states(agent: toolbox.Agent):
    with toolbox.waybill(agent.folder / "pages", {}) as server:

        def pages() -> dict[str, int]:
            rows = map(str.split, agent.call("pages", server, "DefaultCluster").splitlines())
            counts = [row for row in rows if len(row) == 2]
            return {name: name.endswith("_SIZE") or int(count) for name, count in counts}

        def is_sampled() -> bool:
            fields = {"statsName": "BROKER_GET_NUMS", "statsKey": "DefaultCluster"}
            answer = remoting.call(server.broker, VIEW_BROKER_STATS_DATA, fields)
            return bool(json.loads(answer.body)["statsDay"]["sum"] >= FULL["BROKER_GET_NUMS"])

        yield "bare", pages()
        server.create("orders", "live", "grpc", "unused")
        yield "empty", pages()
        agent.call("send", server, "orders", 0, 10)
        agent.call("consume", server, "live", "orders")
        agent.catch_up(server, "live", "orders")
        # A consumer that has exited is not online.
        work = ["work", "--endpoint", server.endpoint, "--topic", "orders", "--group", "grpc", "--"]
        with running(WAYBILL, *work, "sleep", 600, stderr=subprocess.DEVNULL):
            until("a sample", is_sampled, ignoring=toolbox.NOT_YET)
            yield "full", pages()
        listed = agent.call("mqadmin", server, "consumerProgress").split()
        agent.call("stop", server, "live")
        yield "grpc-group-is-listed", "grpc" in listed


@pytest.fixture(scope="module")
def story(agent):
    with Story(states(agent)) as told:
        yield told


@pytest.mark.parametrize("state", STATES)
@pytest.mark.parametrize("agent", ["java4", "java5"], indirect=True)
def test_pages(story, state):
    assert story.reach(state) == STATES[state]
