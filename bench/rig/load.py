"""Runs the load generator, `waybill bench`, against a server, and looks at the machine meanwhile."""

import functools
import json
import re
import resource
import subprocess
import time

from rig import usage
from rig.effort import say

GROUP = "bench-readers"
# Connections are clients of their own; what is in flight is dealt out over them.
CONNECTIONS = 4
SIZE = 1024
SPARE_S = 150
# Apache's proxy remembers a missing route for 20 s.
ROUTE_RETRIES, ROUTE_PAUSE_S = 3, 10
NO_ROUTE = re.compile(r"TOPIC_NOT_FOUND|TOPIC_NOT_EXIST|topic \S+ does not exist|No topic route")


class LoadError(Exception):
    """The load generator failed."""


def run(peer, *arguments, **options):
    """Like `run_once`, but a measurement that met a route which a paused Apache forgot is repeated."""
    for _ in range(ROUTE_RETRIES if peer.is_apache else 0):
        peer.await_routes()
        try:
            report = run_once(peer, *arguments, **options)
            if not NO_ROUTE.search(" ".join(report["errors"])):
                return report
        except LoadError as error:
            if not NO_ROUTE.search(str(error)):
                raise
        say(f"  again: {peer.name} has forgotten a route")
        time.sleep(ROUTE_PAUSE_S)
    return run_once(peer, *arguments, **options)


def run_once(peer, scenario, duration_s, *options, at=None, connections=CONNECTIONS, size=SIZE):
    """One measurement. Its report, with `others`: cores that neither this server nor the client used.

    `at`: options that say where; by default the peer's gRPC endpoint.
    """
    command = [*peer.generator, "--output", "json", "bench", scenario, *(at or peer.at),
               "--group", GROUP, "--connections", connections, "--size", size, "--duration", f"{duration_s}s",
               "--pid", ",".join(map(str, peer.pids.values())), *options]
    machine, ours = usage.Machine.now(), accounted(peer)
    code, out, errors = usage.run_first(command, duration_s + SPARE_S)
    if code != 0:
        raise LoadError(f"waybill bench {scenario} at {peer.name} ended with {code}:\n{out}{errors}")
    report = json.loads(out)
    report["others"] = machine.cores_since(accounted(peer) - ours)
    report["peer"] = peer.name
    return report


def receive(peer, topic, messages, limit_s, *options, **more):
    """Sends a backlog, and measures receiving it with 16 × 32 in flight. Only the first time waits for the topic to be empty."""
    skip = ["--no-drain"] if topic in peer.drained and can_skip_drain(*peer.generator) else []
    peer.drained.add(topic)
    return run(peer, "receive-ack", limit_s, "--topic", topic, "--in-flight", 16, "--messages", messages, *skip, *options, **more)


@functools.cache
def can_skip_drain(*generator):
    """Earlier load generators lack the option."""
    return "--no-drain" in subprocess.check_output([*generator, "bench", "receive-ack", "--help"], text=True)


def accounted(peer):
    """CPU seconds of the server and of all load generators so far."""
    clients = resource.getrusage(resource.RUSAGE_CHILDREN)
    return sum(map(usage.cpu_seconds, peer.pids.values())) + clients.ru_utime + clients.ru_stime
