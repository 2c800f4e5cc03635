"""Manages a user with mqadmin 5, and tries each state at the broker and at a sidecar."""

import json
import pathlib
from collections.abc import Iterator

import pytest
import remoting
import toolbox
from harness.command import WAYBILL, attempt
from harness.fixtures import Story
from harness.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("users")]

GET_MAX_OFFSET = 30
# The agent signs with these keys.
ROOT = {"accessKey": "shopfront", "secretKey": "00420815"}
# A command, a text in its output, and the keys with which `app` may then use the topic.
STEPS = [
    ("createUser -u app -p key-1", "success", ""),
    ("createAcl -s User:app -r Topic:orders,Group:g -a Pub,Sub -d Allow", "success", "key-1"),
    ("getAcl -s User:app", "Group:g [Sub]", "key-1"),
    ("createUser -u app/second -p key-2", "success", "key-1 key-2"),
    ("listUser", "app/second null Normal enable", "key-1 key-2"),
    ("updateUser -u app -p key-2", "success", "key-2"),
    ("updateUser -u app -s disable", "success", ""),
    ("updateUser -u app -s enable", "success", "key-2"),
    ("updateAcl -s User:app -r Topic:orders -a All -d Deny", "success", ""),
    ("updateAcl -s User:app -r Topic:ord* -a Pub -d Allow", "success", ""),
    ("deleteAcl -s User:app -r Topic:orders", "success", "key-2"),
    ("createAcl -s User:app -r Topic:orders -a Pub -d Deny -i 192.0.2.1", "sourceIps", "key-2"),
    ("deleteUser -u shopfront", "read-only here", "key-2"),
    ("deleteUser -u app", "success", ""),
]


def command(access_key: str, secret_key: str, *words: str) -> bool:
    """Returns whether a `waybill` command succeeds with these keys."""
    keys = {"WAYBILL_ACCESS_KEY": access_key, "WAYBILL_SECRET_KEY": secret_key}
    return attempt(WAYBILL, *words, env=keys).returncode == 0


def admitted(server: toolbox.Server, key: str) -> tuple[bool, bool]:
    """Returns whether the broker and the sidecar admit `app` with this key."""
    send = ["message", "send", "--endpoint", server.endpoint, "--topic", "orders", "--body", "m"]
    at_sidecar = command("app", key, *send)
    fields = remoting.signed("app", key, {"topic": "orders", "queueId": "0"})
    try:
        remoting.call(server.broker, GET_MAX_OFFSET, fields)
    except remoting.RemotingError:
        return False, at_sidecar
    return True, at_sidecar


def await_keys(server: toolbox.Server, step: str, valid: list[str]) -> None:
    """Waits until exactly these keys work."""

    def holds() -> bool:
        return all(admitted(server, key) == (key in valid,) * 2 for key in ("key-1", "key-2"))

    until(f"keys {valid} after {step}", holds)


def run(agent: toolbox.Agent, folder: pathlib.Path) -> Iterator[str]:
    """Yields each command once it has taken effect."""
    users, keys = folder / "managed-users.yaml", folder / "managed-keys.yaml"
    users.write_text(json.dumps({"users": [{**ROOT, "superUser": True}]}))
    keys.write_text(json.dumps(ROOT))
    guard: dict[str, object] = {"authenticationEnabled": "true", "authorizationEnabled": "true"}
    guard |= {"usersFilePath": users, "brokerCredentialsPath": keys}
    with toolbox.waybill(folder / "managed", guard, **guard) as server:
        command(*ROOT.values(), "topic", "create", "orders", "--broker", server.broker)
        for step, text, valid in STEPS:
            cluster = ["-c", "DefaultCluster", "-n", server.name_server]
            output = agent.call("mqadmin", server, *step.split(), *cluster)
            assert text in " ".join(output.split()), f"{step}: {output}"
            await_keys(server, step, valid.split())
            yield step


@pytest.fixture(scope="module")
def story(agent):
    with Story(run(agent, agent.folder)) as told:
        yield told


@pytest.mark.parametrize("step", [it[0] for it in STEPS], ids=lambda step: step.split()[0])
def test_user(story, step):
    story.reach(step)
