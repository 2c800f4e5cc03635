"""Draws pools, settings and ends of tasks. Results, signals and starts must be those on Redis."""

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import celery
import pytest
from celery_site import Deployment, Waybill, start_redis
from drawn_tasks import RAISED
from harness import LIMIT_S
from harness.waiting import until
from redis import Redis

POOLS = ("prefork", "threads", "solo", "gevent")
QUICK_SEEDS, SOAK_SEEDS = range(2), range(2, 34)
SETTINGS = {
    "task_acks_late": (True, True, False),
    "task_reject_on_worker_lost": (True, False),
    "task_acks_on_failure_or_timeout": (True, False),
    "worker_prefetch_multiplier": (1, 4, 0),
    "result_extended": (True, False),
}
ENDINGS = ["return", "unserializable", "retry", "retries in vain", "requeue", "expired", "revoked"]
ENDINGS += [name for name in RAISED if name != "memory"]
SHAPES = ("alone", "with an errback", "in a chain")


@dataclass(frozen=True)
class Call:
    id: str
    ending: str
    shape: str


def draw(seed: int) -> tuple[str, dict[str, Any], list[Call]]:
    chance, pool = random.Random(seed), POOLS[seed % len(POOLS)]
    settings = {name: chance.choice(choices) for name, choices in SETTINGS.items()}
    endings = list(ENDINGS)
    # Celery takes seconds to replace a process. In other pools on Redis, such a task never ends.
    if pool == "prefork" and seed in SOAK_SEEDS:
        endings += ["exit", "cancelled", "kill", "soft limit"]
        if celery.VERSION >= (5, 7):
            settings["task_retry_on_worker_lost"] = chance.choice((True, False))
    # Otherwise it ends the worker, or keeps its place in Redis's prefetch for ever.
    if pool in ("threads", "gevent") and not settings["task_acks_late"]:
        endings.append("memory")
    if seed in SOAK_SEEDS:
        endings *= 2
    chance.shuffle(endings)
    calls = [
        Call(f"{index}-{ending.replace(' ', '-')}", ending, chance.choice(SHAPES))
        for index, ending in enumerate(endings)
    ]
    return pool, settings, calls


def send(site: Deployment, calls: list[Call]) -> None:
    revoked = [call.id for call in calls if call.ending == "revoked"]
    until("it answers", lambda: site.app.control.ping(limit=1))
    site.app.control.revoke(revoked, reply=True, limit=1, timeout=LIMIT_S)
    for call in calls:
        flow = site.app.signature("act", [call.ending], task_id=call.id)
        if call.ending == "expired":
            flow.set(expires=0.001, countdown=0.1)
        if call.ending == "soft limit":
            flow.set(soft_time_limit=1)
        if call.shape == "with an errback":
            flow.link_error(site.app.signature("on_error"))
        if call.shape == "in a chain":
            flow |= site.app.signature("act", ["return"], task_id=f"{call.id}-next", immutable=True)
        flow.apply_async()


def seen(site: Deployment, calls: list[Call]) -> Counter[str]:
    facts = Counter(site.notes("drawn "))
    for id in (f"{call.id}{suffix}" for call in calls for suffix in ("", "-next")):
        meta = site.app.backend.get_task_meta(id, cache=False)
        facts[f"{id} is {meta['status']} with {type(meta['result']).__name__}"] += 1
    return facts


def is_idle(site: Deployment, is_empty: Callable[[], bool]) -> bool:
    inspect = site.inspect()
    lists = (inspect.scheduled, inspect.reserved, inspect.active)
    return is_empty() and not any(ask()["w1@shop"] for ask in lists) and is_empty()


@pytest.mark.parametrize(
    "seed", [*QUICK_SEEDS, *(pytest.param(seed, marks=pytest.mark.soak) for seed in SOAK_SEEDS)]
)
def test_a_drawn_application_behaves_as_on_redis(place, server: Waybill, redis, seed: int) -> None:
    stack, folder = place
    pool, settings, calls = draw(seed)
    print(pool, settings, *calls, sep="\n")
    server.admin("queue create celery --retry-delay 1s --job-timeout 1h")
    url = start_redis(stack, folder)
    client = stack.enter_context(Redis.from_url(url))
    settings["imports"] = ["drawn_tasks"]
    theirs = Deployment(stack, folder / "redis", url, f"{url}/1", **settings)
    ours = Deployment(stack, folder / "waybill", server.url, f"{url}/2", **settings)
    for site in (theirs, ours):
        site.app.set_current()
        # With two slots, Celery may store the state RETRY after the end of that retry.
        site.worker(f"-P {pool} -c 1 -Q celery")
        send(site, calls)

    def is_empty_on_waybill() -> bool:
        counts = server.jobs("counts")["counts"]
        return not any(counts[state] for state in ("scheduled", "waiting", "running", "retrying"))

    def differences() -> str:
        on_redis, on_waybill = seen(theirs, calls), seen(ours, calls)
        return (
            f"no task is only on Redis {on_redis - on_waybill} or Waybill {on_waybill - on_redis}"
        )

    def is_the_same() -> bool:
        has_ended = is_idle(theirs, lambda: not client.exists("celery", "unacked"))
        if not (has_ended and is_idle(ours, is_empty_on_waybill)):
            return False
        server.has_announced_all()
        return seen(theirs, calls) == seen(ours, calls)

    until(differences, is_the_same, every_s=0.5)
    assert sum(fact.endswith(" start") for fact in seen(ours, calls)) >= len(calls) / 2
