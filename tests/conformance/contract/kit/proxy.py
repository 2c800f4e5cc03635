"""A proxy for HTTP/1.1 that loses, refuses or delays chosen calls."""

import contextlib
import re
import threading
from dataclasses import dataclass, field

from forwarder import CHUNK, Forwarder

REQUEST_LINE = re.compile(rb"[A-Z]+ (/\S*) HTTP/1\.1\r\n")
PAGE = b"HTTP/1.1 %d Refused\r\nconnection: close\r\ncontent-length: %d\r\n\r\n%b"


@dataclass
class Fault:
    """Strikes once, at a call whose path has `call` and whose response has `marker`."""

    kind: str  # "refuse" and "lose request" keep it from the server; or "lose response", "delay"
    call: bytes
    marker: bytes = b""
    status: int = 502  # of the page with which the proxy refuses
    page: bytes = b"<html>"
    has_struck: bool = False
    release: threading.Event = field(default_factory=threading.Event)  # ends a delay


class Proxy(Forwarder):
    def __init__(self, address, target):
        self.faults, self.paths = [], {}
        self.requests, self.responses = bytearray(), bytearray()
        super().__init__(address, target)

    def plan(self, kind, call, marker="", status=502):
        fault = Fault(kind, call.encode(), marker.encode(), status)
        self.faults.append(fault)
        return fault

    def close(self):
        for fault in self.faults:
            fault.release.set()
        super().close()

    def _strike(self, kinds, pair, data):
        with self.lock:
            for fault in self.faults:
                is_due = fault.kind in kinds and not fault.has_struck
                if is_due and fault.call in self.paths.get(pair, b"") and fault.marker in data:
                    fault.has_struck = True
                    return fault
        return None

    def _passes_request(self, pair, data):
        self.requests += data
        if not (line := REQUEST_LINE.match(data)):
            return True
        self.paths[pair] = line[1]
        fault = self._strike(("refuse", "lose request"), pair, data)
        if fault and fault.kind == "refuse":
            pair[0].sendall(PAGE % (fault.status, len(fault.page), fault.page))
        return not fault

    def _passes_response(self, pair, data):
        self.responses += data
        fault = self._strike(("lose response", "delay"), pair, data)
        if fault and fault.kind == "delay":
            return fault.release.wait()
        return not fault

    def _pump(self, source, sink, pair):
        passes = self._passes_request if source is pair[0] else self._passes_response
        with contextlib.suppress(OSError):
            while (data := source.recv(CHUNK)) and passes(pair, data):
                sink.sendall(data)
        self._break(pair)
