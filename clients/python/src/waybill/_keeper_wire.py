"""What a worker and its keeper tell each other."""

import msgspec

from ._transport import Endpoint


class SessionOrder(msgspec.Struct):
    name: str
    queues: list[str]
    endpoint: Endpoint
    concurrency: int
    stream_ms: int
    ping_ms: int | None
    # Whether the worker has had a successful call at this endpoint.
    is_proven: bool = False


class KeeperOrder(msgspec.Struct):
    parent: int
    sessions: list[SessionOrder]
    board: int | None
    board_size: int
    # The descriptors of the pair over which the worker gets copies of the streams' sockets.
    socket_pair: tuple[int, int]
    # How long after their grace the worker may miss all stops. With None, the keeper never ends it.
    blocked_s: float | None


class Event(msgspec.Struct, rename="camel", omit_defaults=True):
    """An event of docs/sessions.md, or the keeper's own `broken`, `reopened` or `rejected`."""

    session: str
    kind: str
    delivery: str = ""
    topic: str = ""
    receipt_handle: str = ""
    reason: str = ""
    in_ms: int = 0
    message: str = ""
    code: str = ""
