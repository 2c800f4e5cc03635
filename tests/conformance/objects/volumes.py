"""The volume is only a cache; an existing volume moves in, and back."""

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from confirmed import Confirmed
from deployment import LIMIT_S, SMALL, Broker, Deployment
from house import ServerError, expect, wait_for
from servers import BIN

# Messages of 100 kB that overflow the cache.
BACKLOG = 55


def damage(broker: Broker, folder: str) -> None:
    """Inverts one byte in every 20 kB of the folder's files."""
    paths = [path for path in (broker.volume / folder).rglob("*") if path.is_file()]
    expect(paths, f"the cache has no files in {folder}")
    for path in paths:
        with path.open("r+b", buffering=0) as file:
            content = file.readall()
            for offset in range(min(len(content) // 2, 10_000), len(content), 20_000):
                file.seek(offset)
                file.write(bytes([content[offset] ^ 0xFF]))


def bad_cache(site: Deployment) -> str:
    """A cache that is lost, damaged or of an older epoch is fetched again."""
    broker, copy = site.broker(**SMALL), site.folder / "store"
    broker.start()
    endpoint = site.sidecar("sidecar").endpoint
    lost, damaged = Confirmed(site, endpoint, BACKLOG), Confirmed(site, endpoint)
    broker.kill()
    broker.volume.rename(copy)
    broker.start()
    lost.verify(broker.address)

    stale = Confirmed(site, endpoint)
    broker.stop()
    damage(broker, "log")
    damage(broker, "index")
    broker.start()
    damaged.verify(broker.address)

    broker.destroy()
    copy.rename(broker.volume)
    broker.start()
    stale.verify(broker.address)
    expect(not lost.list_leases(broker.address), "the stale cache brought leases back")
    return ""


def rotting_cache(site: Deployment) -> str:
    """Damage to the cache of a running broker loses no message."""
    broker = site.broker(**SMALL)
    broker.start()
    confirmed = Confirmed(site, site.sidecar("sidecar").endpoint, BACKLOG)
    damage(broker, "log")
    confirmed.verify(broker.address)
    return ""


@contextlib.contextmanager
def spoiled(site: Deployment, key: str, remove: bool = False) -> Iterator[str]:
    """Shortens or removes an object for a while. Yields its name within the log."""
    content = site.bucket.request("GET", key)
    site.bucket.request(*(("DELETE", key) if remove else ("PUT", key, content[:-1])))
    yield key.removeprefix(site.prefix)
    site.bucket.request("PUT", key, content)


def bad_objects(site: Deployment) -> str:
    """A damaged or missing object is reported by name, and nothing is lost once it is restored."""
    broker = site.broker(**SMALL)
    broker.start()
    broker.stop()
    broker.start()
    confirmed = Confirmed(site, site.sidecar("sidecar").endpoint, BACKLOG)
    broker.retire()
    with spoiled(site, max(site.objects(f"log/{1:020}/")), remove=True) as seal:
        broker.expect_rejection(64, seal)
    with spoiled(site, max(site.objects("checkpoint/"))) as checkpoint:
        broker.expect_rejection(1, checkpoint)
    first = next(key for key, size in site.objects("part/").items() if size > 100_000)
    with spoiled(site, first) as part:
        broker.start()
        receiving = ThreadPoolExecutor(1).submit(confirmed.verify, broker.address)
        wait_for(f"{part} is reported", LIMIT_S, lambda: broker.has_logged(part))
    receiving.result()
    return ""


def store(broker: Broker, code: int, *words: str) -> str:
    """Runs `waybill store` on the broker's log, and returns its output."""
    command = [BIN / "waybill", "store", *words, "--config", broker.file]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)
    expect(done.returncode == code, f"{words}: {done.returncode} {done.stdout}{done.stderr}")
    return done.stdout + done.stderr


def repair(site: Deployment) -> str:
    """Without a cache, a log loses its checkpoints and then one bit. Only that message is lost."""
    broker = site.broker(**SMALL)
    broker.start()
    confirmed = Confirmed(site, site.sidecar("sidecar").endpoint)
    site.admin.create_topic("fragile")
    site.admin.send("fragile", "id", b"a fragile body")
    broker.retire()
    for key in site.objects("checkpoint/"):
        site.bucket.request("DELETE", key)
    broker.expect_rejection(1, "waybill store repair")
    expect("saves everything" in store(broker, 1, "check"), "a checkpoint counts as a loss")
    store(broker, 0, "repair")
    broker.start()
    broker.retire()

    for key in site.objects("part/"):
        content = site.bucket.request("GET", key)
        site.bucket.request("PUT", key, content.replace(b"a fragile body", b"a fragile bodx"))
    objects, said = site.objects(""), store(broker, 1, "repair")
    expect("topic fragile, queue 0: the message at offset 0" in said, said)
    expect(f"found no cache of this log in {broker.volume}" in said, said)
    expect(site.objects("") == objects, "a repair without consent changed the bucket")
    store(broker, 0, "repair", "--accept-loss")
    expect(site.objects("damaged/part/"), "the damaged part was not kept")
    store(broker, 0, "check")
    broker.start()
    confirmed.verify(broker.address)
    return ""


def moving(site: Deployment) -> str:
    """A volume moves in and is lost; then the log moves back to an empty volume."""
    broker = site.broker(**SMALL)
    broker.start_on_volume()
    endpoint = site.sidecar("sidecar").endpoint
    moved_in, round_trip = Confirmed(site, endpoint), Confirmed(site, endpoint, BACKLOG)
    broker.kill()
    expect(not broker.proxy.puts, "a broker on a volume used the object store")
    broker.start()
    broker.destroy()
    broker.start()
    moved_in.verify(broker.address)

    moved_out = Confirmed(site, endpoint)
    broker.stop()
    try:
        broker.start_on_volume()
    except ServerError as error:
        expect("move-out" in str(error), f"the error does not name the way back: {error}")
    expect(not broker.running, "a cache was opened as if it were the whole log")
    shutil.rmtree(broker.volume)
    broker.configure()
    # The second run finds the work done.
    for _ in range(2):
        command = [BIN / "waybill", "broker", "move-out", "--config", broker.file]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)
        expect(done.returncode == 0, done.stderr)
    site.broker(**SMALL).expect_rejection(64, "moved")
    broker.start_on_volume()
    for confirmed in (round_trip, moved_out):
        confirmed.verify(broker.address)
    return ""
