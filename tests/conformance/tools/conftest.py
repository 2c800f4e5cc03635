"""Apache's servers, and the JVM with the tools."""

import pytest
import toolbox
from harness import needs
from harness.fixtures import scratch


@pytest.fixture(scope="module")
def apache():
    needs.programs(*needs.JAVA)
    with toolbox.apache() as server:
        yield server


@pytest.fixture(scope="module")
def agent(request):
    """The tools of version 5, unless a check's parameter names others."""
    needs.programs(*needs.JAVA)
    version = getattr(request, "param", "java5")
    with scratch(request) as folder, toolbox.agent(version, folder) as running:
        yield running
