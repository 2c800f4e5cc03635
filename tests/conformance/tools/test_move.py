"""Moves two groups and a producer from Apache to Waybill and back, as the manual describes."""

import pathlib
from collections.abc import Iterator

import pytest
import remoting
import toolbox
from harness import ports
from harness.command import WAYBILL, attempt, waybill
from harness.fixtures import Story
from harness.waiting import until

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("move")]

TOPIC, GROUPS, WAVE = "moving", ("billing", "audit"), 50
SEND_MESSAGE = 10
RULES = """accounts:
  - accessKey: shopfront
    secretKey: 00420815
    defaultTopicPerm: DENY
    defaultGroupPerm: SUB
    topicPerms:
      - moving=PUB|SUB
"""
# GROUP-COUNT: the group has consumed so many messages, once each.
STEPS = ["audit-50", "billing-100", "repeated-import", "rules", "audit-200"]
STEPS += ["billing-300", "audit-350", "billing-450", "audit-450", "new-group", "delayed"]


class Team:
    """The steps of a move. Each message has the next number as its key."""

    def __init__(self, agent: toolbox.Agent) -> None:
        self.agent, self.sent = agent, 0

    def produce(self, server: toolbox.Server) -> None:
        """Sends a wave of messages and waits for the delayed ones among them."""
        end = server.offsets(TOPIC) + WAVE
        self.agent.call("send", server, TOPIC, self.sent, self.sent + WAVE)
        self.sent += WAVE
        until("delayed messages", lambda: server.offsets(TOPIC) == end)

    def start(self, group: str, server: toolbox.Server) -> None:
        """Starts a push consumer."""
        self.agent.call("consume", server, group, TOPIC)

    def stop(self, group: str, server: toolbox.Server) -> str:
        """Stops a group at the end of the topic. It must have consumed every message once."""
        self.agent.catch_up(server, group, TOPIC)
        self.agent.call("stop", server, group)
        keys = sorted(map(int, self.agent.call("consumed", server, group).split()))
        assert keys == list(range(self.sent))
        return f"{group}-{self.sent}"


def bring(source: toolbox.Server, target: toolbox.Server, *paths: pathlib.Path) -> int:
    """Runs the import and returns the number of changes."""
    brokers = "--from", source.broker, "--broker", target.broker
    # Apache counts a delayed message for a moment after it has become due.
    report = waybill("import", *paths, *brokers, "--leave", "delayed")
    return int(report["done"])


def move(agent: toolbox.Agent, old: toolbox.Server, folder: pathlib.Path) -> Iterator[str]:
    """Yields the name of each step that has passed."""
    team, files = Team(agent), old.folder / "store/config"
    old.create(TOPIC, *GROUPS)
    old.create("salaries")
    for group in reversed(GROUPS):
        team.produce(old)
        team.start(group, old)
        yield team.stop(group, old)
    team.produce(old)
    offsets = files / "consumerOffset.json"
    until("offset file", lambda: offsets.exists() and "@billing" in offsets.read_text())

    rules, users, port = folder / "plain_acl.yml", folder / "users.yaml", ports.port()
    rules.write_text(RULES)
    waybill("import", rules, "--users", users)
    sidecar = {"authenticationEnabled": "true", "authorizationEnabled": "true"}
    sidecar |= {"usersFilePath": str(users), "remotingListenPort": port}
    with toolbox.waybill(folder / "move", dict(sidecar)) as new:
        new.name_server = f"127.0.0.1:{port}"
        bring(old, new, files)
        assert not bring(old, new, files)
        yield "repeated-import"
        sent = agent.call("mqadmin", new, "sendMessage", "-t", "salaries", "-p", "raise")
        assert "Exception" in sent and not new.offsets("salaries")
        yield "rules"

        # One group on each cluster.
        team.start("billing", new)
        team.start("audit", old)
        team.produce(old)
        yield team.stop("audit", old)
        team.produce(old)
        bring(old, new)
        team.start("audit", new)
        team.produce(new)

        # Back, with a backlog and again one group at a time.
        yield team.stop("billing", new)
        team.produce(new)
        bring(new, old)
        team.start("billing", old)
        yield team.stop("audit", new)
        team.produce(new)
        bring(new, old)
        team.start("audit", old)
        team.produce(old)
        yield from (team.stop(group, old) for group in GROUPS)

        waybill("group", "create", "nightly", "--slots", 4, "--broker", new.broker)
        assert [bring(new, old), bring(new, old)] == [1, 0]
        yield "new-group"

        # Apache keeps delay levels and due times apart.
        for delay in ("DELAY\x0118\x02", "TIMER_DELAY_SEC\x013600\x02"):
            header = {"producerGroup": "shop", "topic": TOPIC, "properties": delay}
            header |= {"defaultTopic": "TBW102", "defaultTopicQueueNums": "2"}
            header |= dict.fromkeys(("queueId", "sysFlag", "bornTimestamp", "flag"), "0")
            remoting.call(old.broker, SEND_MESSAGE, header, b"later")
        words = WAYBILL, "import", "--from", old.broker, "--broker", new.broker
        until("a failure", lambda: "still has 2 delayed" in attempt(*words).stdout, every_s=0.5)
        assert attempt(*words).returncode == 1
        yield "delayed"


@pytest.fixture(scope="module")
def story(agent, apache):
    with Story(move(agent, apache, agent.folder)) as told:
        yield told


@pytest.mark.parametrize("step", STEPS)
def test_move(story, step):
    story.reach(step)
