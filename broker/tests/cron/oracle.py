#!/usr/bin/env python3
"""Writes times.tsv: the times that cronsim gives, which the broker's parser must give too.

cronsim follows Debian's cron. Run this with the Python in `.cache/tools`, which has it.
"""

from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

from cronsim import CronSim

# Clocks change at 02:00, at midnight, by half an hour, and never.
ZONES = ["Europe/Berlin", "America/New_York", "America/Santiago", "Australia/Lord_Howe", "UTC"]
TEN_YEARS = ["30 2 * * *", "0 0 * * *", "0 1,2,3 * 3,4,9-11 0", "0 0 29 2 *", "15 2 * * 0#5"]
ONE_YEAR = [
    *["0 9 * * 1-5", "0 0 1 * *", "0 */6 * 3,4,9-11 *", "*/15 2 * 3,4,9-11 *", "15 * * 3,10 0"],
    *["0 0 13 * 5", "0 0 */2 * 1", "0 0 1 * */2", "0 0 1-31/2 * 1", "0 0 *,5 * 1", "0 0 5,* * 1"],
    *["0 0 L * *", "0 0 LW * *", "0 0 1,L * 1", "0 0 * * 5#2", "0 0 * * 5L", "0 0 * * 7L"],
    *["5/15 3 1 * *", "0 0 * * 7", "0 0 * * 1/2", "0 0 * * fri/2", "0 0 * * 5-7", "0 0 * * 7#1"],
    *["0 0 1 */5 *", "0 0 */10 * *", "0 0 1 jan-mar/2 *", "0 0 5/10 2/3 *", "00 09 01 01 *"],
    *["*/60 5 1 * *", "*/90 5 1 * *", "0 */24 1 * *", "0 0 */40 * *", "0 0 * * */7"],
    *["0-30/10 2 * 3,10 0", "0 1-3/2 * 3,10 0", "0 0 30 2 1", "0 0 * * SUN-TUE", "0 0 1-1/5 * *"],
]


def row(cron: str, zone: str, years: int) -> str:
    start = datetime(2016, 1, 1, tzinfo=UTC)  # The rules of past years no longer change.
    end = start.replace(year=start.year + years)
    last = start
    count = checksum = 0
    for local in CronSim(cron, start.astimezone(ZoneInfo(zone))):
        time = local.astimezone(UTC)
        if time >= end:
            break
        if time > last:
            last = time
            count += 1
            checksum = (checksum * 31 + int(time.timestamp())) % 1_000_000_007
    return f"{cron}\t{zone}\t{start:%FT%TZ}\t{end:%FT%TZ}\t{count}\t{checksum}\n"


def main() -> None:
    rows = [row(cron, zone, 10) for cron in TEN_YEARS for zone in ZONES]
    rows += [row(cron, zone, 1) for cron in ONE_YEAR for zone in ZONES[:3]]
    heading = "cron\tzone\tafter\tbefore\ttimes\tchecksum\n"
    Path(__file__).with_name("times.tsv").write_text(heading + "".join(rows))


if __name__ == "__main__":
    main()
