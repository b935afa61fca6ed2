"""The table of operator procedures and conditions, which test_procedures.py runs."""

import pytest

pytest.register_assert_rewrite(
    *(f"{__name__}.{name}" for name in "application consumer deployment maintenance relocation scenario".split())
)
