import contextlib

import pytest
from harness import LIMIT_S, command
from support import Site


@pytest.fixture(autouse=True)
def variables(monkeypatch):
    for name in ("ENDPOINT", "TLS", "TLS_CA", "ACCESS_KEY", "SECRET_KEY", "NAMESPACE"):
        monkeypatch.delenv(f"WAYBILL_{name}", raising=False)
    monkeypatch.setenv("WAYBILL_SERVER_BINARY", str(command.WAYBILL))


@pytest.fixture(autouse=True)
def patience(monkeypatch):
    """On a busy machine, `result(0)` must still get its response."""
    monkeypatch.setattr("waybill._channel.LAST_LOOK_S", LIMIT_S / 2)


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def site(waybill_server, tmp_path):
    """The library's own test server."""
    with contextlib.ExitStack() as stack:
        yield Site(stack, tmp_path, waybill_server)
