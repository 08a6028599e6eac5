"""The fixture that pytest finds once the package is installed."""

from collections.abc import Iterator

import pytest

from .testing import Cluster


@pytest.fixture  # type: ignore[untyped-decorator, unused-ignore]
def quorate_cluster() -> Iterator[Cluster]:
    """Three real nodes for one test, with faults: see `quorate.testing.Cluster`."""
    with Cluster() as cluster:
        yield cluster
