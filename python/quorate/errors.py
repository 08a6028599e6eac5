"""What an operation raises. The class says whether it may have been applied."""

from collections.abc import Sequence
from typing import Any


class Error(Exception):
    """The base of all errors of the store. A wrong argument raises `TypeError` or `ValueError` instead."""

    retryable: bool = False
    """Whether the same request may succeed a little later."""
    retry_after: float | None = None
    """Seconds to wait, if a quota was reached."""


class NotApplied(Error):
    """The operation had no effect, and will have none."""


class OutcomeUnknown(Error):
    """The operation may have been applied, or may still be. Repeat it with `op_id`, or `settle` it."""

    op_id: str


class ConnectError(NotApplied):
    """The client could not connect to the cluster."""


class Denied(NotApplied):
    """The login was refused, or the user lacks the right."""


class Siblings(NotApplied):
    """Concurrent writes have left several `values`. Merge them, and put the result with `context`."""

    values: list[bytes]
    context: str


class Conflict(NotApplied):
    """A check of a transaction failed, or other clients kept changing its keys until the timeout."""


class Fenced(NotApplied):
    """A later holder of the lock has written the key."""


class LockTaken(NotApplied):
    """Another holder still had the lock when the wait ended."""


class BatchError(Error):
    """Some keys of a batch failed. `results` has a result or an error for each key, in their order."""

    def __init__(self, message: str, results: Sequence[Any] = ()) -> None:
        super().__init__(message)
        self.results = results


class LockLost(Error):
    """The lock was lost before the end of its block, so another holder may have run at the same time."""
