"""Test files run side by side. A test with the mark `alone` runs while no other does."""

import fcntl
import os
from pathlib import Path

import pytest


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item):
    """A readers-writer lock among the workers. Waiting for it does not count toward the test's time-out."""
    if "PYTEST_XDIST_WORKER" not in os.environ:
        return (yield)
    shared = Path(item.config.option.basetemp).parent
    with open(shared / "running.lock", "w") as running:
        # The holder of this lock is next, so other tests cannot starve it.
        with open(shared / "next.lock", "w") as turn:
            fcntl.flock(turn, fcntl.LOCK_EX)
            fcntl.flock(running, fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH)
        return (yield)
