"""The blocking client and the asyncio client share one implementation.

Each operation is written once, as a coroutine. In blocking mode no `await` in it suspends, so a single step
runs the coroutine to its end.
"""

import asyncio
import functools
import inspect
import select
import sys
import types
import weakref
from collections.abc import Callable, Coroutine, Generator
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Concatenate, Generic, ParamSpec, Protocol, Self, TypeAlias, cast, overload

from . import _native
from .errors import OutcomeUnknown

Key: TypeAlias = str | bytes
Value: TypeAlias = str | bytes | bytearray | int
Time: TypeAlias = float | timedelta

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    # The type of the values that a client returns. `Read` alone means `Read[bytes]`.
    Out = TypeVar("Out", default=bytes)
    # The type of the values that a client takes.
    In = TypeVar("In", default=Value)
else:
    from typing import TypeVar

    Out, In = TypeVar("Out"), TypeVar("In")

P = ParamSpec("P")
T = TypeVar("T")
Method = TypeVar("Method", bound=Callable[..., Coroutine[Any, Any, Any]])
Result = TypeVar("Result", covariant=True)


class Blocking:
    """The mode of what a `Client` makes, as in `Hash[Blocking]`."""

    @staticmethod
    async def run(call: _native.Call[T]) -> T:
        if isinstance(select.select, types.BuiltinFunctionType):
            return call.wait()
        # gevent or eventlet has replaced `select`. Waiting in it lets the other greenlets run.
        completions = _native.Completions()
        try:
            call.start(completions, 0)
            while not completions.take():
                select.select([completions], [], [])
            return call.result()
        except BaseException:
            call.cancel()
            raise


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
            return call.result()
        except BaseException as error:
            # The traceback keeps `call` alive, and so a result that has just arrived, such as a lease.
            call.cancel()
            waiters.futures.pop(number, None)
            if isinstance(error, OutcomeUnknown):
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


class Pending(Coroutine[Any, Any, T]):
    """The coroutine of an async call. It has no truth value, so that `if kv.cas(..):` without `await` raises."""

    __slots__ = ("__weakref__", "_coroutine")

    def __init__(self, coroutine: Coroutine[Any, Any, T]) -> None:
        self._coroutine = coroutine

    def __bool__(self) -> bool:
        raise TypeError(f"`{self.__name__}` of an async client has no result yet: write `await` before the call")

    def __await__(self) -> Generator[Any, None, T]:
        return self._coroutine.__await__()

    def send(self, value: Any, /) -> Any:
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        return self._coroutine.throw(*error)

    def close(self) -> None:
        self._coroutine.close()

    def __repr__(self) -> str:
        return repr(self._coroutine)

    def __getattr__(self, name: str) -> Any:
        """Gives debuggers and asyncio `cr_frame`, `__qualname__` and the like."""
        return getattr(self._coroutine, name)

    @property  # type: ignore[misc]
    def __class__(self) -> type[Any]:
        """Frameworks await a result only if `inspect.iscoroutine` says so."""
        return types.CoroutineType


def operation(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Operation[P, T]:
    def in_its_mode(self: Handle[Any], /, *args: P.args, **kwargs: P.kwargs) -> object:
        coroutine = method(self, *args, **kwargs)
        return block(coroutine) if self._mode is Blocking else Pending(coroutine)

    # No `__wrapped__`: mocks follow that attribute, and would take a blocking method for an async one.
    del functools.update_wrapper(in_its_mode, method).__wrapped__
    vars(in_its_mode).update(__signature__=inspect.signature(method), _operation=method)
    return cast("Operation[P, T]", in_its_mode)


def needs_await(method: Method) -> Method:
    """An operation of an async class only. `Operation` cannot give the types of a generic method."""
    return cast(Method, operation(method))


def awaited(cls: type[T]) -> type[T]:
    """Gives a class of the async mode operations of its own, which mocks and frameworks know as coroutine functions."""
    for name, shared in inspect.getmembers(cls, lambda member: hasattr(member, "_operation")):
        own: Any = operation(shared._operation)
        if sys.version_info >= (3, 12):
            inspect.markcoroutinefunction(own)
        else:
            # Python 3.11 has no such mark. There this flag changes only what `inspect` says, not what a call does.
            own.__code__ = own.__code__.replace(co_flags=own.__code__.co_flags | inspect.CO_COROUTINE)
        setattr(cls, name, own)
    return cls
