"""Names for values that differ from run to run. A name keeps what the value refers to."""

import re
from typing import Any

ID = re.compile(r"\b[0-9A-F]{32}(?:[0-9A-F]{24})?\b")
TIME = re.compile(r"(?<!\d)[12]\d{12}(?!\d)")
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")
# These belong to the client's process, or are rates.
VARYING = {
    "clientId",
    "subVersion",
    "consumeTps",
    "topicPutTps",
    "CORRELATION_ID",
    "REPLY_TO_CLIENT",
}
VARYING |= {"random"}
# Apache's timer rounds these down, perhaps into the time of a send.
ROUNDED = {"TIMER_OUT_MS", "TIMER_ENQUEUE_MS", "TIMER_DEQUEUE_MS"}
# A consumer that waits may begin before the send has returned, or after it.
CONSUMED = "CONSUME_START_TIME"
SHORTEST_DELAY_MS = 900
COMPRESSED = 1


def is_delayed(message: dict[str, Any]) -> bool:
    """Whether a message has waited for its queue. A dead letter has not."""
    properties = message["properties"] or {}
    waits = "DELAY" in properties or "TIMER_OUT_MS" in properties
    return waits and not message["topic"].startswith("%DLQ%")


def portable(message: dict[str, Any]) -> dict[str, Any]:
    """Returns a message without what depends on the machine or its speed."""
    # The lengths of ids depend on the client's address.
    properties = message["properties"] or {}
    ids = [*ID.findall(str(properties)), properties.get("REPLY_TO_CLIENT", "")]
    own = {"storeSize": max(message["storeSize"] - sum(map(len, ids)), 0)}
    if message["sysFlag"] & COMPRESSED:
        own = {"storeSize": "<varies>", "bodyCRC": "<varies>"}
    if is_delayed(message):
        is_late = message["storeTimestamp"] - message["bornTimestamp"] >= SHORTEST_DELAY_MS
        own["storeTimestamp"] = "<when due>" if is_late else "<when sent>"
    return message | own


class Names:
    """What one scenario has sent."""

    def __init__(self, broker: str) -> None:
        self.broker = broker
        self.host = f"7F000001{int(broker.rpartition(':')[2]):08X}"
        self.ids: dict[str, str] = {}
        self.positions: dict[int, str] = {}
        self.sends: list[tuple[range, str]] = []

    def learn(self, ids: dict[str, str], result: Any, began_ms: int, ended_ms: int) -> None:
        """Records one send: the unique ids by label, its SendResult, and when it ran."""
        self.ids |= {id: f"<id of {label}>" for label, id in ids.items()}
        self.sends.append((range(began_ms, ended_ms + 1), f"<send of {next(iter(ids))}>"))
        offset_ids = ((result or {}).get("offsetMsgId") or "").split(",")
        for label, id in zip(ids, offset_ids, strict=False):
            if id.startswith(self.host):
                self.ids[id] = f"<offset id of {label}>"
                self.positions[int(id[16:], 16)] = f"<position of {label}>"

    def id(self, found: re.Match[str]) -> str:
        """Returns the name of a unique id or an offset id."""
        other = "<offset id>" if found[0].startswith(self.host) else "<id>"
        return self.ids.get(found[0], other)

    def time(self, found: re.Match[str]) -> str:
        """Returns the name of a time: the send during which it was taken, if any."""
        return next((name for span, name in self.sends if int(found[0]) in span), "<time>")

    def apply(self, value: Any, key: str = "") -> Any:
        """Returns an observation with names in place of such values."""
        if isinstance(value, dict):
            value = portable(value) if "bodyCRC" in value else value
            return {name: self.apply(entry, name) for name, entry in value.items()}
        if isinstance(value, list):
            return [self.apply(entry, key) for entry in value]
        if key in VARYING:
            return "<varies>"
        if key == "recallHandle" and value:
            return "<handle>"
        if key in ROUNDED or key == CONSUMED:
            return TIME.sub("<time>", value)
        if key == "commitLogOffset" or (key == "preparedTransactionOffset" and value):
            return self.positions.get(value, "<position>")
        if isinstance(value, int) and TIME.fullmatch(str(value)):
            value = str(value)
        if not isinstance(value, str):
            return value
        value = TIME.sub(self.time, ID.sub(self.id, value))
        return ADDRESS.sub(lambda one: "<broker>" if one[0] == self.broker else "<client>", value)
