"""A job as a worker receives it."""

import msgspec

from ._wire import Fields


class Message(msgspec.Struct, rename="camel", omit_defaults=True, kw_only=True):
    """The fields of a delivery that the library uses. docs/http.md has their meanings."""

    message_id: str
    topic: str
    receipt_handle: str
    delivery_attempt: int
    properties: dict[str, str]
    delivery: str = ""
    last_attempt: bool = False
    tag: str = ""
    body: str | None = None
    body_base64: str | None = None
    message_group: str | None = None
    priority: int | None = None
    traceparent: str | None = None
    checkpoint: str | None = None

    def to_fields(self) -> Fields:
        fields: Fields = msgspec.to_builtins(self)
        return fields


def read_messages(response: Fields) -> list[Message]:
    return msgspec.convert(response["messages"], list[Message])
