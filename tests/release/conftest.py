"""The servers of the checks across releases."""

import pytest
from rig import OLDER, Site, programs_of


@pytest.fixture
def site(stack, folder):
    return Site(stack, folder)


@pytest.fixture(scope="session")
def older_programs():
    programs_of(OLDER.version)
