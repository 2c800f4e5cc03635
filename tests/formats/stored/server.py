"""Starts today's servers on a sample, and asks them as a super user."""

import base64
import contextlib
import http.client
import json
import subprocess
import time
import urllib.parse
from pathlib import Path

from harness import LIMIT_S, command, ports, servers

from stored.remoting import Connection

SAMPLES = Path(__file__).resolve().parents[1] / "samples"
ADMIN = {"accessKey": "admin", "secretKey": "sample-admin-0123456789"}
KEYS = {"WAYBILL_ACCESS_KEY": ADMIN["accessKey"], "WAYBILL_SECRET_KEY": ADMIN["secretKey"]}
BROKERS = ("broker-a", "broker-b", "broker-c")
# Nothing ages, so that a sample can be opened at any later time.
BROKER = {
    "brokerName": "broker-a",
    "mappedFileSizeCommitLog": 1 << 20,
    "maxMessageSize": 1 << 19,
    "fileReservedTime": 876_000,
    "diskMaxUsedSpaceRatio": 100,
    "timerMaxDelaySec": 315_360_000,
    "transactionGiveUpAfter": 2_592_000_000,
}
SIDECAR = {"maxInvisibleTimeMills": 604_800_000}


def unpack(sample, folder):
    subprocess.run(["tar", "--zstd", "-xf", SAMPLES / f"{sample}.tar.zst"], cwd=folder, check=True)


def quote(name):
    return urllib.parse.quote(name, "")


def waybill(*words, **variables):
    return command.waybill(*words, env=KEYS | variables)


def check_log(folder, keys):
    """Runs `waybill store check` on a log in a bucket or a database."""
    configuration = servers.configuration(folder / "checked.yaml", BROKER | keys)
    waybill("store", "check", "--config", configuration, folder / "no-cache")


def write(path, content):
    path.write_text(json.dumps(content))
    path.chmod(0o600)
    return path


def verify(store, given, parts, keys=None):
    """Opens a store, or a folder with one for each of BROKERS, and runs these checks on it.

    The file `given` has what the clients were told when the sample was written."""
    given = json.loads(given.read_text()) if given else {}
    with contextlib.ExitStack() as stack:
        server = Server(stack, store, BROKER | (keys or {}), given.get("isCluster"))
        for part in parts:
            part(server, given)


class Server:
    """`waybill standalone`, or three brokers and a sidecar."""

    def __init__(self, stack, store, keys, is_cluster):
        self.began = time.monotonic()
        (folder := store.with_name(f"{store.name}-servers")).mkdir()
        users = write(folder / "users.yaml", {"users": [ADMIN | {"superUser": True}]})
        access = {"authenticationEnabled": "true", "authorizationEnabled": "true"}
        access |= {"usersFilePath": users}
        if is_cluster:
            access["brokerCredentialsPath"] = write(folder / "credentials.yaml", ADMIN)
            self.start_cluster(stack, store, folder, keys | access, SIDECAR | access)
        else:
            (folder / "data").symlink_to(store)
            store.mkdir(exist_ok=True)
            standalone = servers.standalone(folder, broker=keys, sidecar=SIDECAR | access)
            banner = stack.enter_context(standalone)
            self.endpoint, self.broker = banner["endpoint"], banner["broker"]
        self.remoting = Connection(self.broker, tuple(ADMIN.values()))

    def start_cluster(self, stack, store, folder, keys, sidecar_keys):
        addresses = [ports.address() for _ in BROKERS]
        keys |= {"clusterBrokers": ";".join(addresses), "autoCreateSubscriptionGroup": "true"}
        self.brokers = []
        for name, address in zip(BROKERS, addresses, strict=True):
            own = keys | {"brokerName": name, "storePathRootDir": store / name}
            self.brokers.append(servers.broker(folder / name, address, **own))
            stack.callback(self.brokers[-1].kill)
        sidecar = servers.sidecar(folder, ";".join(addresses), **sidecar_keys)
        stack.callback(sidecar.kill)
        self.endpoint, self.broker = sidecar.address, addresses[0]

    def command(self, *words):
        return waybill(*words, WAYBILL_ENDPOINT=self.endpoint, WAYBILL_CLUSTER=self.broker)

    @contextlib.contextmanager
    def response(self, method, path, **fields):
        user = base64.b64encode(":".join(ADMIN.values()).encode()).decode()
        body = None if method in ("GET", "DELETE") else json.dumps(fields)
        connection = http.client.HTTPConnection(self.endpoint, timeout=LIMIT_S)
        with contextlib.closing(connection):
            connection.request(method, f"/v1/{path}", body, {"authorization": f"Basic {user}"})
            yield connection.getresponse()

    def attempt(self, method, path, **fields):
        """Returns the status and the answer. Repeats a call that an outage has kept from acting."""
        deadline = time.monotonic() + LIMIT_S
        while True:
            with self.response(method, path, **fields) as response:
                status, answer = response.status, json.load(response)
            is_busy = status in (429, 503) and answer["error"].get("reason") != "QUEUE_FULL"
            if not (is_busy or answer.get("unavailable")) or time.monotonic() > deadline:
                return status, answer
            time.sleep(0.2)

    def call(self, method, path, **fields):
        status, answer = self.attempt(method, path, **fields)
        assert status == 200, f"{method} {path}: {status} {answer}"
        return answer

    def lag(self, group):
        return sum(topic["lag"] for topic in self.command("group", "describe", group)["topics"])

    def stored(self, topic):
        queues = self.command("topic", "describe", topic)["queues"]
        return sum(queue["nextOffset"] - queue["minOffset"] for queue in queues)

    def take(self, topic, group, count):
        """Receives and acknowledges `count` messages, or as many as there are."""
        words = f"message receive --topic {topic} --group {group} --max 32 --wait 5s --ack"
        messages, empty = [], 0
        while len(messages) < count and empty < 2:
            batch = self.command(*words.split())
            empty = 0 if batch else empty + 1
            messages += batch
        return messages

    def query(self, topic, *how):
        found = self.command("message", "query", "--topic", topic, "--since", "0", *how)
        return [message["body"] for message in found]

    def described(self, topic, number):
        found = self.command("message", "describe", "--topic", topic, "--id", f"{number:032X}")
        return json.dumps(found, ensure_ascii=False)
