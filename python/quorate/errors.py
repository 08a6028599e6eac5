"""What an operation raises. The class says whether it may have been applied."""

from collections.abc import Generator, Sequence
from typing import TYPE_CHECKING, Any, Generic, Self, TypeVar, cast

_T = TypeVar("_T")

if TYPE_CHECKING:

    class MaybeAwaited(Any, Generic[_T]):  # type: ignore[misc]
        """A result that is a `_T` with a blocking client, and a coroutine with an async one.

        The base `Any` lets both uses pass. The class has no `__bool__`, so mypy's `truthy-bool` reports an `if`.
        """

        def __await__(self) -> Generator[Any, None, _T]: ...


class Error(Exception):
    """The base of all errors of the store. A wrong argument raises `TypeError` or `ValueError` instead."""

    retryable: bool = False
    """Whether it is safe to make the call again, and that may succeed. After `OutcomeUnknown`, pass its `op_id`."""
    retry_after: float | None = None
    """Seconds to wait, if a quota was reached."""

    def _with(self, *, retryable: bool) -> Self:
        self.retryable = retryable
        return self


class NotApplied(Error):
    """The operation had no effect, and will have none."""


class OutcomeUnknown(Error):
    """The operation may have been applied, or may still be. Ask `kv.settle(error)`, or repeat it with `op_id`."""

    op_id: str
    _unsettled: Any = None
    _mode: Any = None

    def settle(self) -> "MaybeAwaited[bool]":
        """As `kv.settle(error)`, which has exact types. Await this if an `AsyncClient` has raised the error."""
        from ._modes import Blocking, Pending, block

        async def settle() -> bool:
            return await self._settle(self._mode or Blocking)

        return cast("MaybeAwaited[bool]", block(settle()) if self._mode in (None, Blocking) else Pending(settle()))

    async def _settle(self, mode: Any, timeout: float | None = None) -> bool:
        if self._unsettled is None:
            raise self from ValueError("this error has no client: ask `settle(key, op_id)` of one")
        try:
            return bool(await mode.run(self._unsettled.settle(timeout)))
        except Error as cause:
            raise self from cause

    def __reduce__(self) -> tuple[Any, ...]:
        """Its client stays in this process."""
        return type(self), self.args, self.__dict__ | {"_unsettled": None}


class ConnectError(NotApplied):
    """The client could not connect to the cluster."""


class Denied(NotApplied):
    """The login was refused, or the user lacks the right."""


class Siblings(NotApplied):
    """Concurrent writes have left several `values`. Use a resolver, or put their merger with `context`."""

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
