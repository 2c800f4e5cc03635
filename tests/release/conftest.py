"""The servers of the checks across releases."""

import last_release
import pytest
from environment import locked
from rig import Site


@pytest.fixture
def site(stack, folder):
    return Site(stack, folder)


@pytest.fixture(scope="session")
def older_programs():
    with locked("last-release"):
        last_release.build_if_missing()
