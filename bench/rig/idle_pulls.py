"""Idle pull consumers, each with its own connection, heartbeats and one waiting pull.

They are raw connections, because ten thousand Java clients do not fit on one machine.
"""

import contextlib
import json
import selectors
import time

from rig import usage

import remoting

PULL, HEART_BEAT, PULL_NOT_FOUND, SUSPEND = 11, 34, 19, 2
# The wait of a Java push consumer's pull. It sends a heartbeat every second period.
PERIOD_S = 15
TOPIC, GROUPS, QUEUES = "idle", 100, 100


def frames(number: int) -> tuple[bytes, bytes]:
    """Returns the heartbeat and the pull of one consumer."""
    group = f"idle-{number % GROUPS}"
    consumer = {"groupName": group, "subscriptionDataSet": [{"topic": TOPIC, "subString": "*"}]}
    beat = json.dumps({"clientID": f"127.0.0.1@{number}", "consumerDataSet": [consumer]})
    pull = {
        "consumerGroup": group,
        "topic": TOPIC,
        "queueId": number // GROUPS % QUEUES,
        "queueOffset": 0,
        "maxMsgNums": 32,
        "sysFlag": SUSPEND,
        "suspendTimeoutMillis": PERIOD_S * 1000,
    }
    return remoting.encode_json(HEART_BEAT, {}, beat.encode()), remoting.encode_json(PULL, pull)


def measure(address: str, pid: int, count: int) -> tuple[float, float]:
    """Returns the broker's load in percent of a core, and its KiB per consumer."""
    remoting.Admin(address).create_topic(TOPIC, queues=QUEUES)
    for number in range(GROUPS):
        # Otherwise each arrival would notify all earlier members.
        group = json.dumps({"groupName": f"idle-{number}", "notifyConsumerIdsChangedEnable": False})
        remoting.call(address, remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, {}, group.encode())
    before_mib = usage.resident_mib(pid)
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:

        def serve(end: float) -> None:
            while (left := end - time.monotonic()) > 0:
                for key, _ in selector.select(left):
                    connection, requests = key.data
                    response = connection.receive()
                    if response.code == PULL_NOT_FOUND:
                        requests.reverse()
                        connection.sock.sendall(requests[0])
                    elif response.code != remoting.SUCCESS:
                        raise RuntimeError(f"the broker rejects an idle consumer: {response}")

        start = time.monotonic()
        for number in range(count):
            beat, pull = frames(number)
            connection = stack.enter_context(remoting.Connection(*address.split(":")))
            connection.exchange(beat)
            connection.sock.sendall(pull)
            requests = [pull, beat + pull] if number % 2 else [beat + pull, pull]
            selector.register(connection.sock, selectors.EVENT_READ, (connection, requests))
            serve(start + PERIOD_S * number / count)
        before_s = usage.cpu_seconds(pid)
        serve(time.monotonic() + 2 * PERIOD_S)
        percent = 100 * (usage.cpu_seconds(pid) - before_s) / (2 * PERIOD_S)
        return percent, 1024 * (usage.resident_mib(pid) - before_mib) / count
