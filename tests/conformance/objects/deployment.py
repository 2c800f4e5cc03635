"""The brokers of one check, with a prefix of their own in the bucket and a proxy each."""

import json
import shutil
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

import servers
from house import Processes, Program, address, expect, remoting, wait_for
from store_proxy import LIKE_S3, Faults, StoreProxy
from stores import Store

# The log under test. Only this log has topics, so no other log can hide its absence.
LOG = "broker-a"
PEER = "broker-b"
LIMIT_S = 120
SEAL_BYTES = 36
SERVICE_NOT_AVAILABLE = 14
MIB = 1 << 20
# A few megabytes then fill several segments and checkpoints, and overflow the cache.
SMALL = {
    "mappedFileSizeCommitLog": MIB,
    "maxMessageSize": MIB // 4,
    "indexCheckpointBytes": MIB,
    "cacheBytesMax": 4 * MIB,
}


class RetryingAdmin(remoting.Admin):
    """Repeats rejected requests: on a slow machine, a late put looks like an outage."""

    def send(self, topic: str, message_id: str, body: bytes) -> None:
        self._make(remoting.SEND_MESSAGE_V2, remoting.send_header(topic, message_id), body)

    def _make(self, code: int, header: dict[str, object] | None, body: bytes = b"") -> None:
        def is_accepted() -> bool:
            with remoting.Connection(*self.brokers[0].split(":"), LIMIT_S) as link:
                response = link.request(code, header, body)
            expect(response.code in (remoting.SUCCESS, SERVICE_NOT_AVAILABLE), response.remark)
            return response.code == remoting.SUCCESS

        wait_for(f"request {code} is accepted", LIMIT_S, is_accepted, every=0.2)


class Broker(Program):
    """A broker process. Changes to `settings` take effect at its next start."""

    def __init__(self, folder: Path, proxy: StoreProxy, settings: dict[str, object]) -> None:
        self.file, self.volume = folder / "broker.yaml", folder / "data"
        super().__init__("waybill-broker", folder, ["--config", self.file], address(), {})
        self.address, self.proxy = address(), proxy
        self.settings = {
            "bindAddress": "127.0.0.1",
            "listenPort": int(self.address.rpartition(":")[2]),
            "adminListen": self.admin,
            "storePathRootDir": self.volume,
            "objectStoreEndpoint": proxy.endpoint,
            "takeoverPort": 0,
        } | settings
        folder.mkdir()

    def configure(self, **changes: object) -> None:
        self.file.write_text(json.dumps(self.settings | changes, default=str, indent=1))

    def start(self) -> None:
        self.configure()
        super().start()

    def start_on_volume(self) -> None:
        """Starts the broker without any key that concerns an object store."""
        complete, unwanted = self.settings, ("object", "takeover", "cache")
        self.settings = {key: complete[key] for key in complete if not key.startswith(unwanted)}
        try:
            self.start()
        finally:
            self.settings = complete

    def expect_rejection(self, code: int, text: str, **changes: object) -> None:
        """With these changes, a start must end with the exit code and mention the text."""
        self.configure(**changes)
        command = [servers.BIN / self.name, *self.arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_S)
        last = "\n".join(done.stderr.splitlines()[-3:])
        expect(
            done.returncode == code and text in last,
            f"{changes}: expected exit code {code} and {text!r}, got {done.returncode}: {last}",
        )
        expect(self.proxy.bucket.secret_key not in done.stderr, "the log shows the secret key")

    def destroy(self) -> None:
        """Kills the broker and removes its volume."""
        self.kill()
        shutil.rmtree(self.volume)

    def retire(self) -> None:
        """Stops the broker, removes its volume, and waits for the puts that it has abandoned."""
        self.stop()
        shutil.rmtree(self.volume)
        wait_for("the last request has arrived", LIMIT_S, lambda: not self.proxy.relays)

    def hosted(self) -> dict[str, Any] | None:
        """Returns the status of the log under test, if this process serves it."""
        with urllib.request.urlopen(f"http://{self.admin}/config", timeout=LIMIT_S) as page:
            logs = json.load(page)["hosting"]["logs"]
        return next((it for it in logs if (it["name"], it["state"]) == (LOG, "serving")), None)

    def wait_until_host(self) -> dict[str, Any]:
        return wait_for(f"{self.folder.name} serves {LOG}", LIMIT_S, self.hosted)


class Deployment(Processes):
    """Leaving it ends all its processes. With `timed`, a missed time target is a failure."""

    def __init__(self, folder: Path, store: Store, timed: bool = False) -> None:
        # A producer's retry may store a message twice, and would hide a duplicate of the servers.
        sidecar = {"grpcClientProducerMaxAttempts": 1, "minInvisibleTimeMillsForRecv": 1000}
        super().__init__(folder, sidecar)
        self.timed, self.prefix = timed, f"{folder.name}/{LOG}/"
        self.missed_target = False
        self.brokers: list[Broker] = []
        self.admin = RetryingAdmin("")
        self.secret = folder / "secret"
        self.use(store)

    def use(self, store: Store) -> None:
        """Sets the store of the brokers that are added from now on."""
        self.store, self.bucket = store, store.bucket
        self.secret.mkdir(exist_ok=True)
        for name, text in store.keys.items():
            (self.secret / name).write_text(text)

    def broker(self, name: str = LOG, **settings: object) -> Broker:
        """Adds a broker without starting it. Topics and groups are created at the first one."""
        proxy = StoreProxy(self.store, LIKE_S3)
        self.stack.callback(proxy.close)
        url = f"{self.store.url}/{self.folder.name}"
        return self.add(name, proxy, {"objectStoreUrl": url} | settings)

    def add(self, name: str, proxy: StoreProxy, settings: dict[str, object]) -> Broker:
        objects = {"brokerName": name, "objectStoreCredentialsPath": self.secret}
        broker = Broker(self.folder / f"{name}-{next(self.names)}", proxy, objects | settings)
        self.stack.callback(self._end, broker)
        self.programs.append(broker)
        self.brokers.append(broker)
        self.announced = ";".join(it.address for it in self.brokers)
        self.admin.brokers = [self.brokers[0].address]
        return broker

    def start_pair(self, **settings: object) -> tuple[Broker, Broker]:
        """Starts the owner of the log under test, and a peer."""
        owner, peer = self.broker(LOG, **settings), self.broker(PEER, **settings)
        for broker in (owner, peer):
            broker.settings["takeoverPeers"] = f"{LOG}={owner.address};{PEER}={peer.address}"
            broker.start()
        return owner, peer

    def inject(self, faults: Faults) -> None:
        for broker in self.brokers:
            broker.proxy.faults = faults

    def log_address(self) -> str | None:
        """Returns the address at which the log under test is served."""
        logs = (broker.hosted() for broker in self.brokers if broker.running)
        return next((log["address"] for log in logs if log), None)

    def objects(self, below: str) -> dict[str, int]:
        """Returns the sizes of the log's objects, by key and in order."""
        return dict(sorted(self.bucket.sizes(self.prefix + below).items()))

    def judge(self, what: str, seconds: list[float], target_s: float) -> str:
        """Returns a summary of the times for the report."""
        summary = f"{what} {max(seconds):.1f} s"
        if len(seconds) > 1:
            summary += f" at most, median {sorted(seconds)[len(seconds) // 2]:.1f} s"
        if self.timed and max(seconds) > target_s:
            self.missed_target = True
            summary += f", but the target is {target_s} s"
        return summary
