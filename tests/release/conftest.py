"""The servers of the checks of a release."""

import pytest
from rig import Site


@pytest.fixture
def site(stack, folder):
    return Site(stack, folder)
