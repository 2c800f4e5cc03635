"""The plugin that pytest loads once the library is installed."""

from collections.abc import Iterator

import pytest

from .testing import server


@pytest.fixture
def waybill_server() -> Iterator[str]:
    """An empty Waybill server, which every client uses during the test. Returns its endpoint."""
    with server() as endpoint:
        yield endpoint
