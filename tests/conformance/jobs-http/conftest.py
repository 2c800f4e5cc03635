"""The servers of the HTTP checks."""

import pytest
from caller import Cluster


@pytest.fixture
def cluster(stack, folder):
    return Cluster(stack, folder)
