"""How long and how often is measured, and how progress is told."""

import dataclasses
import time


@dataclasses.dataclass
class Effort:
    """Seconds of one measurement, and numbers of them."""

    rounds: int = 5
    send_s: int = 8
    receive_s: int = 12
    e2e_s: int = 15
    idle_s: int = 60
    lease_s: int = 2
    latency_s: int = 10
    settle_s: int = 5
    warm_s: int = 180
    starts: int = 7
    consumers: int = 10_000
    keyed: int = 10_000_000
    churned: int = 120_000
    table_minutes: int = 60
    # Delete markers in a bucket; 0 for those of a day.
    markers: int = 0
    # The scale of the sizes and times of bench/jobs.
    jobs: float = 1
    # The scale of the numbers of jobs beside BullMQ, Celery and River.
    queued: float = 1
    # The commit of the programs, if they are not of the working tree.
    commit: str = ""
    # Folders of other programs; see `bench/run --help`.
    baseline: str = ""
    earlier: str = ""

    def lasting(self, seconds):
        """The same with sends measured for so long, and other loads in proportion."""
        times = {"send_s": 2 * seconds, "receive_s": 2 * seconds, "idle_s": 7 * seconds}
        times |= {"e2e_s": seconds + 2, "latency_s": seconds + 2, "lease_s": (seconds + 1) // 2}
        return dataclasses.replace(self, **times)


QUICK = Effort(rounds=1, send_s=3, receive_s=1, e2e_s=2, idle_s=6, lease_s=1, latency_s=3, settle_s=2, warm_s=0, starts=2,
               consumers=1_000, keyed=100_000, table_minutes=1, markers=1_000,
               churned=1_000, jobs=0.02, queued=0.05)


def say(text):
    """Progress, with the time of day."""
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)
