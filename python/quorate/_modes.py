"""Blocking and asyncio from one source.

Each operation is written once, as a coroutine. In blocking mode no `await` in it suspends, so one step runs it whole.
"""

import asyncio
import functools
import weakref
from collections.abc import Callable, Coroutine
from datetime import timedelta
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, Self, TypeAlias, TypeVar, cast, overload

from . import _native
from .errors import OutcomeUnknown

Key: TypeAlias = str | bytes
Value: TypeAlias = str | bytes | bytearray | int
Time: TypeAlias = float | timedelta

P = ParamSpec("P")
T = TypeVar("T")
Result = TypeVar("Result", covariant=True)


class Blocking:
    """The mode of what a `Client` makes, as in `Hash[Blocking]`."""

    @staticmethod
    async def run(call: _native.Call[T]) -> T:
        return call.wait()


class Async:
    """The mode of what an `AsyncClient` makes, as in `Hash[Async]`."""

    @staticmethod
    async def run(call: _native.Call[T]) -> T:
        loop = asyncio.get_running_loop()
        waiters = _WAITERS.get(loop) or _WAITERS.setdefault(loop, _Waiters(loop))
        number = waiters.last = waiters.last + 1
        ended = waiters.futures[number] = loop.create_future()
        try:
            call.start(waiters.completions, number)
            await ended
        except BaseException:
            waiters.futures.pop(number, None)
            call.cancel()
            raise
        try:
            return call.result()
        except OutcomeUnknown as error:
            error._mode = Async
            raise


class _Waiters:
    """The tasks of one event loop that wait for a call."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.completions = _native.Completions()
        self.futures: dict[int, asyncio.Future[None]] = {}
        self.last = 0
        loop.add_reader(self.completions.fileno(), self.wake)

    def wake(self) -> None:
        for number in self.completions.take():
            future = self.futures.pop(number, None)
            if future is not None and not future.done():
                future.set_result(None)


_WAITERS: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, _Waiters] = weakref.WeakKeyDictionary()
Mode = TypeVar("Mode", bound=Blocking | Async)


class Handle(Generic[Mode]):
    """Anything that has operations."""

    _mode: type[Mode]

    def _require(self, mode: type[Blocking | Async], statement: str) -> None:
        if self._mode is not mode:
            right = f"a Client needs `{statement}`" if mode is Async else f"an AsyncClient needs `async {statement}`"
            raise TypeError(right)


def block(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine of the blocking mode."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking operation does not suspend")


class Operation(Protocol[P, Result]):
    """For type checkers: a method that returns its result, or in asyncio a coroutine."""

    @overload
    def __get__(self, handle: None, owner: type, /) -> Self: ...
    @overload
    def __get__(self, handle: Handle[Blocking], owner: type, /) -> Callable[P, Result]: ...
    @overload
    def __get__(self, handle: Handle[Async], owner: type, /) -> Callable[P, Coroutine[Any, Any, Result]]: ...


def operation(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Operation[P, T]:
    @functools.wraps(method)
    def in_its_mode(self: Handle[Any], /, *args: P.args, **kwargs: P.kwargs) -> object:
        coroutine = method(self, *args, **kwargs)
        return block(coroutine) if self._mode is Blocking else coroutine

    return cast("Operation[P, T]", in_its_mode)
