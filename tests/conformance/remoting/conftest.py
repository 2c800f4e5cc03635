"""The servers of the remoting checks."""

import cluster
import pytest
from harness import needs
from harness.fixtures import scratch


@pytest.fixture(scope="session")
def server(request):
    """What --server names. Checks share it, so each needs topics and groups of its own."""
    kind = request.config.option.server
    if kind == "apache":
        needs.programs(*needs.JAVA)
    with scratch(request) as folder:
        start = {
            "cluster": lambda: cluster.waybill(folder, 2, guarded=True),
            "standalone": lambda: cluster.standalone(folder),
            "apache": cluster.apache,
        }[kind]
        with start() as running:
            yield running


@pytest.fixture(scope="session")
def both(request):
    """The usual `server`: two brokers and a sidecar, all with access control."""
    if request.config.option.server != "cluster":
        pytest.skip("it needs --server=cluster")
    return request.getfixturevalue("server")
