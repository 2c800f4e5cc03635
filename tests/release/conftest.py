"""The servers of the checks across releases."""

import pytest
from environment import locked
from rig import OLDER, Site


@pytest.fixture
def site(stack, folder):
    return Site(stack, folder)


@pytest.fixture(scope="session")
def older_programs():
    with locked("last-release"):
        OLDER.build_if_missing()
