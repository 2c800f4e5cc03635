"""Consumers of one group join, leave, are killed and are paused while messages arrive."""

import dataclasses
import pathlib
import random
import signal
import subprocess
import time

import packages
import pytest
from cluster import Cluster, call, create_topic
from harness import needs
from harness.waiting import until

import remoting

NAME, QUEUES, ROUNDS, MEMBERS_MAX, LIMIT_S = "rebalance", 4, 60, 5, 180
# A consumer that runs has finished what it had in hand after so many rounds.
IN_HAND_ROUNDS = 3
SEND_MESSAGE_V2, QUERY_CONSUMER_OFFSET, GET_MAX_OFFSET = 310, 14, 30

Offsets = dict[tuple[str, int], int]


@dataclasses.dataclass
class Member:
    """A consumer and its deliveries."""

    process: subprocess.Popen[bytes]
    log: pathlib.Path
    # The group's positions, each with the size of the log from which nothing below it is in hand.
    positions: dict[int, Offsets]


def offsets(cluster: Cluster, code: int) -> Offsets:
    """Queries one offset of every queue."""
    names = {"consumerGroup": NAME, "topic": NAME}
    return {
        (broker, queue): int(call(address, code, names | {"queueId": queue}).ext["offset"])
        for broker, address in cluster.brokers.items()
        for queue in range(QUEUES)
    }


def disturb(cluster: Cluster, folder: pathlib.Path, members: list[Member]) -> None:
    """Changes the membership in every round, then waits until the group has finished."""
    command, chance = packages.go(), random.Random(1)
    position = offsets(cluster, QUERY_CONSUMER_OFFSET)
    history: list[Offsets] = []
    resumed: dict[int, int] = {}
    running: list[subprocess.Popen[bytes]] = []
    for number in range(ROUNDS):
        for address in list(cluster.brokers.values()) * 20:
            header = remoting.send_header(NAME, remoting.run_id())
            call(address, SEND_MESSAGE_V2, header, b"m")
        earlier, position = position, offsets(cluster, QUERY_CONSUMER_OFFSET)
        assert all(position[queue] >= earlier[queue] for queue in position), "the group moved back"
        history.append(position)
        for member in members:
            if number - resumed.get(member.process.pid, 0) > IN_HAND_ROUNDS:
                member.positions[member.log.stat().st_size] = history[-1 - IN_HAND_ROUNDS]
        actions = ["join", "join"] * (len(running) < MEMBERS_MAX)
        action = chance.choice(actions + ["leave", "kill", "pause"] * (len(running) > 1))
        chance.shuffle(running)
        if action == "join":
            log = folder / f"member-{number}"
            arguments = ["member", chance.choice(list(cluster.name_servers.values())), NAME]
            with open(log, "wb") as out:
                process = subprocess.Popen(
                    [*command, *arguments],
                    stdin=subprocess.PIPE,
                    stdout=out,
                    stderr=subprocess.DEVNULL,
                )
            members.append(Member(process, log, {0: position}))
            resumed[process.pid] = number
            running.append(process)
        elif action == "pause":
            running[-1].send_signal(signal.SIGSTOP)
            resumed[running[-1].pid] = number - number % 5 + 5
        elif action == "kill":
            running.pop().kill()
        else:
            running[-1].send_signal(signal.SIGCONT)
            running.pop().communicate(timeout=LIMIT_S)
        time.sleep(1)
        if number % 5 == 4:
            for process in running:
                process.send_signal(signal.SIGCONT)
    ends = offsets(cluster, GET_MAX_OFFSET)
    until("the group finishes", lambda: offsets(cluster, QUERY_CONSUMER_OFFSET) == ends, LIMIT_S, 1)


@pytest.mark.soak
def test_members_come_and_go(server, folder):
    needs.programs("go")
    members: list[Member] = []
    create_topic(server, NAME, QUEUES)
    try:
        disturb(server, folder, members)
        delivered = []
        for member in members:
            size, position = 0, member.positions[0]
            for line in member.log.read_text().splitlines(keepends=True):
                broker, queue, offset, _ = line.split()
                position, size = member.positions.get(size, position), size + len(line)
                key = (broker, int(queue))
                assert int(offset) >= position[key], "a committed message was repeated"
                delivered.append((key, int(offset)))
        ends = offsets(server, GET_MAX_OFFSET)
        sent = {(queue, offset) for queue, end in ends.items() for offset in range(end)}
        assert set(delivered) == sent, f"{len(sent - set(delivered))} messages were lost"
        print(f"{len(sent)} messages, {len(delivered) - len(sent)} repeated")
    finally:
        for member in members:
            member.process.kill()
            member.process.wait()
