"""Order and attempts when parts die: message groups stay in order, and what nobody gets done ends in the dead-letter topic."""
import base64
import collections
import threading
import time

from house import PATIENCE_S, House, clients, expect, wait_for
from rows import BOTH, Seen, row, switch

GROUPS, MESSAGES = 3, 40
KILLER = 7


class Ordered:
    """A producer of several message groups, and a consumer in the order of each: a push consumer, or a simple one that takes a few at a time."""

    def __init__(self, house, kind, endpoint):
        self.house, self.kind, self.client = house, kind, house.client(kind, endpoint)
        self.topic, self.group, self.ended = f"fifo-{kind}", f"g-fifo-{kind}", threading.Event()
        house.admin.create_topic(self.topic, "FIFO", 4)
        house.admin.create_group(self.group, orderly=True)
        self.received = []
        self.client.call("producer", name="p", topics=[self.topic], tls=False)
        if "push" in self.client.features:
            self.client.push("c", self.group, self.topic)
        else:
            self.client.call("consumer", name="c", group=self.group, topic=self.topic, filter="*", tls=False, await_s=self.client.client.await_s)
            threading.Thread(target=self.receive, daemon=True).start()
        self.sender = threading.Thread(target=self.send, daemon=True)
        self.sender.start()

    def send(self):
        """One after the other within a group, each until it is answered: what is sent twice comes twice, in its place."""
        for n in range(MESSAGES):
            for group in range(GROUPS):
                body = base64.b64encode(b"%d/%d" % (group, n)).decode()
                while not self.ended.is_set():
                    try:
                        self.client.call("send", 60, name="p", topic=self.topic, body=body, message_group=f"m{group}")
                        break
                    except (clients.OperationError, TimeoutError, ValueError):
                        time.sleep(0.2)
            self.ended.wait(0.2)

    def receive(self):
        while not self.ended.is_set():
            try:
                for m in self.client.call("receive", 60, name="c", max=4, invisible_s=10)["messages"]:
                    self.received.append(m["body"])
                    self.client.call("ack", 60, name="c", ref=m["ref"])
            except (clients.OperationError, TimeoutError, ValueError):
                time.sleep(0.2)

    def bodies(self):
        if "push" in self.client.features:
            return [e["body"] for e in self.client.events("c")]
        return list(self.received)

    def judge(self):
        """Within each group nothing is skipped: a message comes after its predecessor, or again. How many came twice."""
        came, twice = collections.defaultdict(list), 0
        for body in self.bodies():
            group, n = map(int, base64.b64decode(body).split(b"/"))
            came[group].append(n)
        for group, order in came.items():
            latest = -1
            for n in order:
                expect(n <= latest + 1, f"{self.kind}: of group {group} came {n} after {latest}: {order}")
                twice += n <= latest
                latest = max(latest, n)
        return {group: max(order) + 1 for group, order in came.items()}, twice

    def all_came(self):
        counts, _ = self.judge()
        return counts == dict.fromkeys(range(GROUPS), MESSAGES)


@row("FIFO: broker and sidecar killed and restarted", kinds=("all",), seconds=90, modes=(BOTH,))
def fifo_restarts(folder, kind, mode):
    """Every published client with three message groups, while the broker and the sidecar are killed in turn, twice each."""
    with House(folder, sidecar=switch("on", 10, 5)) as house:
        sidecar = house.sidecar("a")
        ordered = [Ordered(house, kind, sidecar.endpoint) for kind in clients.CLIENTS]
        for o in ordered:
            wait_for(f"{o.kind} receives", PATIENCE_S, lambda o=o: o.bodies())
        for program in (house.broker, sidecar) * 2:
            program.kill()
            time.sleep(0.5)
            program.start()
            time.sleep(3)
        duplicates = 0
        for o in ordered:
            wait_for(lambda o=o: f"{o.kind} receives all: {o.judge()[0]} of {MESSAGES}", 3 * PATIENCE_S, o.all_came)
            duplicates += o.judge()[1]
        for o in ordered:
            o.ended.set()
        return Seen(duplicates=duplicates, note=f"{len(ordered)} clients × {GROUPS} message groups × {MESSAGES} messages in order")


@row("a message that kills its consumers takes nobody along", kinds=("python",), seconds=60, modes=(BOTH,), soak=("java", "node"))
def killer(folder, kind, mode):
    """Two deliveries: the first client dies alone, the second together with its sidecar. One dead letter, which says so; the others are done."""
    with House(folder, broker={"clientGoneAfter": 15_000}, sidecar=switch("on")) as house:
        topic, group = house.topic_and_group("d", retry_max_times=1)
        a, b = house.sidecar("a"), house.sidecar("b")
        watcher = house.client("python", b.endpoint)
        watcher.call("producer", name="p", topics=[topic])
        bodies = [base64.b64encode(b"%d" % n).decode() for n in range(MESSAGES)]
        ids = [watcher.call("send", name="p", topic=topic, body=body)["id"] for body in bodies]
        for with_sidecar in (False, True):
            client = house.client(kind, a.endpoint)
            # It may die before it has answered.
            client.start("push", name="c", group=group, topic=topic, filter="*", fail_attempts=0, dies_of=bodies[KILLER])
            wait_for("the client dies", 3 * PATIENCE_S, lambda client=client: client.process.poll() is not None)
            if with_sidecar:
                a.kill()
        died = time.time()
        dead = f"%DLQ%{group}"
        # Nobody asks for messages of the group.
        wait_for("there is a dead-letter topic", 2 * PATIENCE_S, lambda: any(name.startswith("rocketmq_send_to_dlq") for name in house.broker.metrics()), 0.2)
        after = time.time() - died
        house.admin.create_group("undertaker")
        watcher.push("u", "undertaker", dead)
        watcher.push("o", group, topic)
        wait_for(lambda: f"all are done: {house.open_at_broker(topic, group)}", 2 * PATIENCE_S, lambda: house.open_at_broker(topic, group) == (0, 0))
        wait_for("the dead letter comes", PATIENCE_S, lambda: watcher.events("u"))
        time.sleep(2)
        letters = [(e["id"], e["properties"].get("HOLDER_DEATHS")) for e in watcher.events("u")]
        expect(letters == [(ids[KILLER], "2")], f"dead letters {letters}")
        expect(ids[KILLER] not in {e["id"] for e in watcher.events("o")}, "the killer came a third time")
        return Seen(note=f"{MESSAGES - 1} of {MESSAGES} done, one dead letter {after:.0f} s after the second death")
