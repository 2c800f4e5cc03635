"""Connections that lead nowhere though nobody closed them, and a topic that lies on several brokers."""

import base64
import itertools
import signal
import time

from house import BRISK, PATIENCE_S, House, address, clients, expect
from rows import ON, Held, Seen, late_s, row, switch

# Once the broker can be reached again, or anew, sends work within this, seconds.
BACK_WITHIN_S = 15
# A message comes within this to a consumer that waits, seconds.
DELIVERED_WITHIN_S = 1
BROKERS = 3


def sends_again(house, client, topic, since):
    """Seconds from `since` until a send is answered OK."""
    while time.time() < since + BACK_WITHIN_S + 2 * PATIENCE_S:
        try:
            client.call("send", name="p2", topic=topic, body="")
            return time.time() - since
        except (clients.OperationError, TimeoutError):
            time.sleep(0.2)
    return float("inf")


def held_through(folder, kind, fail):
    """A consumer holds messages with leases of 20 s, which are to be extended after 10 s. `fail` answers when the broker can be reached again."""
    forwarded = address()
    with House(folder, sidecar=switch(ON, 20, 10) | BRISK, broker_behind=forwarded) as house:
        network = house.forwarder(house.broker_address, forwarded)
        a, b = house.sidecar("a"), house.sidecar("b")
        held = Held(house, kind, a.endpoint, b.endpoint)
        topic, _ = house.topic_and_group("sends")
        held.other.call("producer", name="p2", topics=[topic])
        held.other.call("send", name="p2", topic=topic, body="")
        back = sends_again(house, held.other, topic, fail(house, network))
        expect(back <= BACK_WITHIN_S + late_s(), f"sends work again after {back:.1f} s")
        held.until(32)
        took = held.release()
        return Seen(
            note=f"sends work again after {back:.1f} s, all leases held, acks done in {took:.1f} s"
        )


@row(
    "the far side of all connections to the broker is lost",
    kinds=("python", "node"),
    seconds=50,
    modes=(ON,),
)
def far_side_lost(folder, kind, mode):
    """As behind a relay whose other node is gone: connections stay, swallow everything and say nothing. New ones work."""

    def fail(_, network):
        network.lose()
        return time.time()

    return held_through(folder, kind, fail)


@row("the broker stands still for 11 s", seconds=50, modes=(ON,))
def broker_stands_still(folder, kind, mode):
    """It takes connections meanwhile, and answers nothing."""

    def fail(house, _):
        broker = house.broker.server.process
        broker.send_signal(signal.SIGSTOP)
        time.sleep(11)
        broker.send_signal(signal.SIGCONT)
        return time.time()

    return held_through(folder, kind, fail)


@row(
    "a simple consumer waits, the message lies on any of three brokers",
    kinds=("python", "node", "java"),
    seconds=25,
    modes=(ON,),
)
def any_broker(folder, kind, mode):
    """Each message is sent to the next broker while the consumer waits for it."""
    with House(folder, broker={"brokerName": "broker-0"}) as house:
        for n in range(1, BROKERS):
            listen, admin = address(), address()
            place = folder / f"broker-{n}"
            place.mkdir()
            (place / "broker.yaml").write_text(f"brokerName: broker-{n}\n")
            more = house._program(
                "waybill-broker",
                f"broker-{n}",
                [
                    "--config",
                    place / "broker.yaml",
                    "--store",
                    place / "data",
                    "--listen",
                    listen,
                    "--admin-listen",
                    admin,
                    "--host",
                    "127.0.0.1",
                ],
                admin,
            )
            more.start()
            house.admin.brokers.append(listen)
        house.announced = ";".join(house.admin.brokers)
        sidecar = house.sidecar("a")
        topic, group = house.topic_and_group("any")
        client, sender = (
            house.client(kind, sidecar.endpoint),
            house.client("python", sidecar.endpoint),
        )
        client.call(
            "consumer",
            name="c",
            group=group,
            topic=topic,
            filter="*",
            await_s=client.client.await_s,
        )
        sender.call("producer", name="p", topics=[topic])
        late = []
        for n in itertools.count():
            if len(late) == 2 * BROKERS + 1:
                break
            expect(n < 10 * BROKERS, "the consumer gets nothing")
            answer = client.start("receive", name="c", max=16, invisible_s=20)
            time.sleep(0.7)  # it waits by now, as far as the brokers are concerned
            sent = time.time()
            sender.call("send", name="p", topic=topic, body=base64.b64encode(b"%d" % n).decode())
            messages = answer(PATIENCE_S)["messages"]
            late.append(time.time() - sent)
            expect(len(messages) == 1, f"{len(messages)} messages")
            client.call("ack", name="c", ref=messages[0]["ref"])
        expect(
            max(late) <= DELIVERED_WITHIN_S * max(1, late_s() / 3),
            f"they came after {', '.join(f'{s:.2f}' for s in late)} s",
        )
        return Seen(note=f"{len(late)} messages, each within {max(late):.2f} s")
