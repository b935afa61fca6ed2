"""The table of the alerts of `trefoil status`, which test_alerts.py runs."""

import pytest

pytest.register_assert_rewrite(
    *(f"{__name__}.{name}" for name in "lone merging migrations single_leader site table".split())
)
