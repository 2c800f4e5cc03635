"""The jobs of the soak stage, and as a program their worker.

Each job adds a line to the file in `LEDGER`, so that no verdict rests on what Waybill says.
"""

import asyncio
import json
import os
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import waybill

CHILDREN = 3
# Every step of a pipeline whose number is a multiple of this has a join.
JOIN_EVERY = 3


def note(kind: str, **facts: object) -> None:
    with open(os.environ["LEDGER"], "a") as file:
        file.write(json.dumps({"kind": kind, **facts}) + "\n")


def read(ledger: Path) -> list[dict[str, Any]]:
    """Returns the whole lines of a ledger."""
    return [json.loads(line) for line in ledger.read_text().split("\n")[:-1]]


def define(client: waybill.Client | None = None) -> SimpleNamespace:
    steps = waybill.Queue("steps", client=client)
    orders = waybill.Queue("orders", client=client, keep_results=3600)
    flood = waybill.Queue("flood", client=client)

    @steps.job
    async def part(job: waybill.Job, label: str) -> str:
        note("part", label=label)
        return label.upper()

    @steps.job
    async def step(job: waybill.Job, pipeline: str, number: int) -> None:
        results = []
        if number % JOIN_EVERY == 0:
            labels = [f"{pipeline}:{number}/{index}" for index in range(CHILDREN)]
            children = await job.agather("parts", [part.call(label) for label in labels])
            results = [await child.aresult() for child in children]
        note("step", pipeline=pipeline, number=number, results=results)
        await asyncio.sleep(0.2)
        await step.options(id=f"{pipeline}:{number + 1}").asend(pipeline, number + 1)

    @steps.job
    async def tick(job: waybill.Job) -> None:
        assert job.tick
        note("tick", minute=int(job.tick.timestamp()) // 60)

    @orders.job
    async def charge(job: waybill.Job, sending: str) -> str:
        note("charge", order=job.id, sending=sending)
        return job.id

    @flood.job
    async def ballast(job: waybill.Job, number: int, padding: str) -> None:
        note("ballast", number=number)
        await asyncio.sleep(float(os.environ["BALLAST_SECONDS"]))

    steps.schedule("* * * * *", tick.call(), name="minutely", missed="all")
    return SimpleNamespace(
        steps=steps, orders=orders, flood=flood, step=step, charge=charge, ballast=ballast
    )


async def work(flood_concurrency: int) -> None:
    jobs = define()
    await asyncio.gather(
        jobs.steps.awork(32), jobs.orders.awork(8), jobs.flood.awork(flood_concurrency)
    )


if __name__ == "__main__":
    asyncio.run(work(int(sys.argv[1])))
