"""Checks brokers with their log in an object store. See README.md."""

import argparse
import contextlib
import os
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import house  # First, because it makes the other suites' modules importable.

# isort: split
import backups
import dialects
import fencing
import hosting
import logs
import minio
import outages
import settings
import stores
import takeovers
import volumes
from deployment import Deployment

Check = Callable[[Deployment], str]
KEPT_LOGS = house.SUITE / ".cache" / "logs" / "objects"
SOAK_CLIENTS = ["python", "node", "java"]
DIALECTS = ["azure", "google", "oss", "cos", "locked"]
# The longest come first. A name is STORE.CHECK, or the check alone for MinIO.
QUICK: dict[str, Check] = {
    "stopped": takeovers.stopped,
    "killed": takeovers.killed,
    "outage": partial(outages.outage, kind="away"),
    "unreliable": outages.unreliable,
    "bad-cache": volumes.bad_cache,
    "moving": volumes.moving,
    "repair": volumes.repair,
    "backup": backups.lost_volume,
    "lost-zone": takeovers.lost_zone,
    "remoting": takeovers.remoting_client,
    "restarted": takeovers.restarted,
    "fence-busy": fencing.busy_owner,
    "fence-unaware": fencing.unaware_owner,
    "cannot-fence": settings.cannot_fence,
    "bad-configuration": settings.bad_configuration,
    "puts": settings.puts,
    **{f"{it}.round-trip": dialects.round_trip for it in DIALECTS},
    **{f"{it}.versioning": partial(dialects.versioning, name=it) for it in ("oss", "cos")},
    "rights": dialects.rights,
    "oss.mistakes": dialects.mistakes,
}
# The checks that `--stores` repeats with every other store.
PORTABLE = ["stopped", "killed", "outage", "unreliable", "bad-cache", "moving", "backup"]
PORTABLE += ["lost-zone", "restarted", "fence-busy", "fence-unaware"]


def store_checks() -> dict[str, Check]:
    checks = {name: QUICK[name] for name in PORTABLE} | {"round-trip": dialects.round_trip}
    others = [store for store in stores.STORES if store != "minio"]
    repeated = {f"{store}.{name}": check for store in others for name, check in checks.items()}
    return repeated | {"oss.late-versioning": dialects.late_versioning}


def store_of(name: str) -> str:
    return name.rpartition(".")[0] or "minio"


def soak_checks(rounds: int, outage_s: int) -> dict[str, Check]:
    checks: dict[str, Check] = {}
    for kind in SOAK_CLIENTS:
        checks[f"stopped-{kind}"] = partial(takeovers.stopped, rounds=rounds, kind=kind)
        checks[f"killed-{kind}"] = partial(takeovers.killed, rounds=rounds, kind=kind)
    for kind in outages.OUTAGES:
        checks[f"outage-{kind}"] = partial(outages.outage, kind=kind, seconds=outage_s)
    return checks | {
        "unreliable": partial(outages.unreliable, messages=40),
        "remoting": takeovers.remoting_client,
        "remoting-direct": partial(takeovers.remoting_client, direct=True),
        "remoting-consumers": takeovers.remoting_consumers,
        "slow-takeover": takeovers.slow_store,
        "fence-reads": fencing.unaware_reader,
        "closing": outages.closing,
        "cut-off": takeovers.cut_off,
        "long-work-outage": partial(hosting.long_work, kill=False),
        "long-work-takeover": partial(hosting.long_work, kill=True),
        "standalone": hosting.standalone,
        "lost-zone": takeovers.lost_zone,
        "rotting-cache": volumes.rotting_cache,
        "bad-objects": volumes.bad_objects,
        "credentials": settings.credentials,
        "restarted": partial(takeovers.restarted, rounds=5),
    }


def run_check(check: Check, folder: Path, store: stores.Store, timed: bool) -> bool:
    """Prints the result, and returns whether the check passed."""
    began, passed = time.monotonic(), False
    try:
        with Deployment(folder, store, timed) as site:
            note = check(site)
            plain = [path for broker in site.brokers for path in broker.proxy.unconditional]
            house.expect(not plain, f"puts without a condition: {plain[:5]}")
        passed = not site.missed_target
    except Exception as error:  # One check must not end the others.
        note = f"{error}\n{''.join(traceback.format_tb(error.__traceback__))}"
    logs.drop_stores(folder)
    mark = "✓" if passed else "FAIL"
    print(f"{time.monotonic() - began:6.1f}s {folder.name:24} {mark} {note}\n", end="", flush=True)
    return passed


def main() -> int:
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    parser.add_argument("names", nargs="*", help="only checks that begin with one of these")
    parser.add_argument("--soak", action="store_true", help="the long checks, with time targets")
    parser.add_argument("--stores", action="store_true", help="the checks with all other stores")
    parser.add_argument("--rounds", type=int, default=20, help="soak: takeovers per check")
    parser.add_argument("--outage", type=int, default=45, help="soak: seconds of each outage")
    parser.add_argument("--parallel", type=int, help="checks at once: 4, or 6 with --soak")
    parser.add_argument("--keep-logs", action="store_true", help="also when nothing failed")
    options = parser.parse_args()
    options.parallel = options.parallel or (6 if options.soak else 4)
    if min(options.rounds, options.outage, options.parallel) < 1:
        parser.error("numbers must be at least 1")
    known = soak_checks(options.rounds, options.outage) if options.soak else QUICK
    known = store_checks() if options.stores else known
    for wanted in options.names:
        if not any(name.startswith(wanted) for name in known):
            parser.error(f"unknown check {wanted}: use {', '.join(known)}")
    names = [name for name in known if name.startswith(tuple(options.names) or "")]
    skipped = [name for name in names if not stores.STORES[store_of(name)][1]]
    names = [name for name in names if name not in skipped]
    for store in sorted(set(map(store_of, skipped))):
        print(f"{store} is missing: put micromamba, npm and openssl on the PATH, run scripts/setup")
    for kind in SOAK_CLIENTS:
        if any(name.endswith(kind) for name in names):
            house.clients.CLIENTS[kind].install()
    if any(name.startswith("remoting") for name in names):
        takeovers.packages.go()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: house.end_all())
    parent = minio.memory_folder(2 * 10**9)
    with tempfile.TemporaryDirectory(prefix="waybill-objects-", dir=parent) as temporary:
        folder = Path(temporary)
        with contextlib.ExitStack() as stack, ThreadPoolExecutor(options.parallel) as pool:
            running = {
                store: stack.enter_context(stores.STORES[store][0](folder / store))
                for store in set(map(store_of, names))
            }

            def run(name: str) -> bool:
                return run_check(known[name], folder / name, running[store_of(name)], options.soak)

            passed = sum(pool.map(run, names))
        if passed < len(names) or options.keep_logs:
            logs.keep(folder, KEPT_LOGS)
    print(f"objects: {passed} passed, {len(names) - passed} failed, {len(skipped)} skipped")
    return int(passed < len(names))


if __name__ == "__main__":
    code = main()
    sys.stdout.flush()
    # Threads that still wait for killed clients must not delay the exit.
    os._exit(code)
