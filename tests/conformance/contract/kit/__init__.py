"""The kit that checks a library in any language."""

import pytest

pytest.register_assert_rewrite(
    "contract.kit.cases",
    "contract.kit.joins",
    "contract.kit.reopening",
    "contract.kit.values",
    "contract.kit.trial",
)
