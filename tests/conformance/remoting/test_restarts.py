"""Restarts a broker and a sidecar under remoting consumers of every kind. See README.md."""

import time

import pytest
from cluster import DOORS
from consumers import KINDS, Consumers
from harness import needs, ports
from harness.fixtures import Story, scratch, selected
from house import House

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("restarts")]

TOPICS = [f"{it}-{door}-{kind}" for it in KINDS for door in DOORS for kind in KINDS[it]]
PAUSE_S = 5
# These clients wait out the timeout of a pull whose server was killed, however it closes.
DEAF = ("go", "pypi")
DEAF_PAUSE_S = 35
# Within this time every client has sent a heartbeat, and has balanced its queues after it.
SETTLING_S = 52


def restarts(clients, folder):
    with House(folder / "house") as house:
        relay, consumers = ports.address(), Consumers()
        sidecar = house.sidecar("sidecar", remotingListenPort=relay.rpartition(":")[2])
        servers = {"broker": house.broker, "sidecar": sidecar}
        for client in clients:
            for door in [("broker", house.broker_address), ("sidecar", relay)]:
                house.stack.enter_context(consumers.start(house.admin, client, door, folder))
        consumers.settle(house.broker_address)
        for name, server in servers.items():
            for end in (server.stop, server.kill):
                end()
                time.sleep(2)
                server.start()
                yield f"{name}-{end.__name__}", consumers.pauses(house.broker_address)
            time.sleep(SETTLING_S)
            yield name, consumers.repeated()


@pytest.fixture(scope="module")
def story(request):
    needs.programs("go", *needs.JAVA)
    clients = dict.fromkeys(topic.split("-")[0] for topic in selected(request, "topic") or TOPICS)
    with scratch(request) as folder, Story(restarts(clients, folder)) as told:
        yield told


@pytest.mark.parametrize("topic", TOPICS)
@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("restarted", DOORS)
def test_pause(story, restarted, end, topic):
    client, door, _ = topic.split("-")
    is_deaf = client in DEAF and door == restarted and end == "kill"
    pause_s = story.reach(f"{restarted}-{end}")[topic]
    print(f"{pause_s:.1f} s")
    assert pause_s <= (DEAF_PAUSE_S if is_deaf else PAUSE_S)


@pytest.mark.parametrize("restarted", DOORS)
def test_nothing_runs_twice(story, restarted):
    assert story.reach(restarted) == []
