"""Schedules without a leader: a tick is a delayed job, whose id is its planned time."""

import asyncio
import itertools
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone, tzinfo
from typing import Literal

from cronsim import CronSim, CronSimError

from ._channel import Channel
from ._codec import dumps
from ._errors import Error
from ._outcomes import Snooze
from ._wire import Fields, log, millis

TICK_TAG, TICK_PROPERTY = "waybill.tick", "waybill-tick"
TICKS_AHEAD, MISSED_MAX = 3, 100
PLAN_INTERVAL_S, RETRY_S = 300, 10
DELAY_MAX, ON_TIME, SECOND = timedelta(days=366), timedelta(minutes=5), timedelta(seconds=1)

Overlap = Literal["allow", "skip"]
Missed = Literal["latest", "all", "none"]


def write_time(time: datetime) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ")


def read_time(text: str) -> datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00")).astimezone(timezone.utc)


@dataclass
class Schedule:
    name: str
    cron: str
    zone: tzinfo
    message: Fields
    overlap: Overlap
    missed: Missed

    def __post_init__(self) -> None:
        if self.overlap not in ("allow", "skip") or self.missed not in ("latest", "all", "none"):
            raise ValueError("overlap must be allow or skip, and missed latest, all or none")
        if self.overlap == "skip" and (self.missed == "all" or "uniqueKey" in self.message):
            raise ValueError('overlap="skip" would defeat missed="all" or a unique_key; choose one')
        if "messageId" in self.message:
            raise ValueError("a schedule gives each job an id; leave out the option id")
        if len(self.cron.split()) != 5:
            raise ValueError(f"{self.cron!r} needs five fields: minute, hour, day, month, weekday")
        try:
            if not any(self.times_after(datetime.now(timezone.utc))):
                raise CronSimError("it never fires")
        except CronSimError as error:
            raise ValueError(f"invalid cron expression {self.cron!r}: {error}") from None

    def times_after(self, start: datetime) -> Iterator[datetime]:
        for local in CronSim(self.cron, start.astimezone(self.zone)):
            # In an hour that is repeated, the first result can be in the past.
            if (time := local.astimezone(timezone.utc)) > start:
                yield time

    def has(self, time: datetime) -> bool:
        return next(self.times_after(time - SECOND), None) == time

    def due(self, tick: datetime, now: datetime) -> list[datetime]:
        """Returns the times from a tick's until now that get a job."""
        wanted, span = MISSED_MAX if self.missed == "all" else 1, ON_TIME
        while True:  # It looks back no further than needed, since a tick may be months late.
            start = max(tick - SECOND, now - span)
            times = list(itertools.takewhile(lambda it: it <= now, self.times_after(start)))
            if len(times) >= wanted or start < tick or self.missed == "none":
                return times[-wanted:]
            span *= 4

    async def keep_planned(self, channel: Channel) -> None:
        while True:
            try:
                await self._plan(channel, datetime.now(timezone.utc))
                await asyncio.sleep(PLAN_INTERVAL_S)
            except Error as error:
                log.warning("cannot plan schedule %s: %s; retrying", self.name, error)
                await asyncio.sleep(RETRY_S)

    async def fire(self, channel: Channel, tick: datetime) -> None:
        now = max(datetime.now(timezone.utc), tick)
        times = self.due(tick, now)
        try:
            await self._plan(channel, now)
            await channel.send_once([self._job(write_time(time)) for time in times])
        except Error as error:
            log.warning("cannot send the job of schedule %s: %s; retrying", self.name, error)
            raise Snooze(RETRY_S) from error
        if tick not in times:
            until = write_time(times[0] if times else now)
            log.warning("schedule %s skips from %s to %s", self.name, write_time(tick), until)

    async def _plan(self, channel: Channel, now: datetime) -> None:
        urgent = {} if (await channel.declare()).get("ordered") else {"priority": 9}
        times = itertools.islice(self.times_after(now), TICKS_AHEAD)
        await channel.send_once([self._tick(it) | urgent for it in times if it - now <= DELAY_MAX])

    def _tick(self, time: datetime) -> Fields:
        return {
            "messageId": f"tick/{self.name}/{write_time(time)}",
            "tag": TICK_TAG,
            "body": dumps({"schedule": self.name, "at": write_time(time)}),
            "deliverAt": millis(time.timestamp()),
        }

    def _job(self, time: str) -> Fields:
        unique = {"uniqueKey": f"cron/{self.name}"} if self.overlap == "skip" else {}
        properties = self.message.get("properties", {}) | {TICK_PROPERTY: time}
        own = {"messageId": f"cron/{self.name}/{time}", "properties": properties}
        return self.message | unique | own
