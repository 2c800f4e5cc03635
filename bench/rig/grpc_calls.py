"""Just enough gRPC to call a sidecar about thousands of different topics from one connection."""

import socket
import struct
from collections.abc import Sequence

DATA, HEADERS, RESET, SETTINGS, PING, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
END_STREAM = ACK = 1
END_HEADERS = 4
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
# The flow-control window that HTTP/2 begins with.
WINDOW = 65_535


def varint(value: int) -> bytes:
    """Encodes a number as protobuf does."""
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def field(number: int, value: int | str | bytes) -> bytes:
    """Encodes one field of a protobuf message."""
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    content = value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(content)) + content


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    """Encodes a frame of HTTP/2."""
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, stream) + payload


class Connection:
    """A plain-text connection. The requests of one `calls` must be far below 64 KiB in all."""

    def __init__(self, endpoint: str, client_id: str) -> None:
        host, port = endpoint.split(":")
        self.socket = socket.create_connection((host, int(port)), timeout=60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.reader, self.endpoint, self.stream = self.socket.makefile("rb"), endpoint, -1
        self.client_id = client_id
        self.socket.sendall(PREFACE + frame(SETTINGS, 0, 0))

    def close(self) -> None:
        """Closes the socket."""
        self.reader.close()
        self.socket.close()

    def head(self, method: str) -> bytes:
        """Returns the headers of a call, as literals that HPACK does not index."""
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":authority": self.endpoint,
            ":path": f"/apache.rocketmq.v2.MessagingService/{method}",
            "content-type": "application/grpc",
            "x-mq-client-id": self.client_id,
            "x-mq-language": "PYTHON",
        }
        pairs = headers.items()
        return "".join(f"\0{chr(len(k))}{k}{chr(len(v))}{v}" for k, v in pairs).encode()

    def calls(self, method: str, requests: Sequence[bytes], stay_open: bool = False) -> list[bytes]:
        """Makes the calls at once, and returns their undecoded responses, or the first of each."""
        head, frames, bodies = self.head(method), [], {}
        for request in requests:
            self.stream += 2
            bodies[self.stream] = b""
            message = struct.pack(">BI", 0, len(request)) + request
            frames.append(frame(HEADERS, END_HEADERS, self.stream, head))
            frames.append(frame(DATA, 0 if stay_open else END_STREAM, self.stream, message))
        self.socket.sendall(b"".join(frames))
        waiting, unconfirmed = set(bodies), 0
        while waiting:
            if len(start := self.reader.read(9)) < 9:
                raise ConnectionError(f"{self.endpoint} closed the connection")
            kind, flags, stream = struct.unpack(">BBI", start[3:])
            payload = self.reader.read(int.from_bytes(start[:3]))
            if kind == GOAWAY or kind == RESET and stream in waiting:
                raise ConnectionError(f"{self.endpoint} ended a call of {method}: {payload!r}")
            if kind in (SETTINGS, PING) and not flags & ACK:
                self.socket.sendall(frame(kind, ACK, 0, payload if kind == PING else b""))
            if kind == DATA:
                unconfirmed += len(payload)
            if kind == DATA and stream in waiting:
                bodies[stream] += payload
            if kind in (DATA, HEADERS) and flags & END_STREAM or kind == DATA and stay_open:
                waiting.discard(stream)
            if unconfirmed > WINDOW // 2 or unconfirmed and not waiting:
                self.socket.sendall(frame(WINDOW_UPDATE, 0, 0, unconfirmed.to_bytes(4)))
                unconfirmed = 0
        return list(bodies.values())
