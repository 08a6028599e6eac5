"""The iterator of scans, watches, collections and logs."""

from collections.abc import Awaitable, Callable
from typing import Any, Generic

from . import _native
from ._modes import Async, Blocking, Handle, Mode, T, block


class Items(Handle[Mode], Generic[Mode, T]):
    """Use it in `for`, or with an `AsyncClient` in `async for`. A wait that is cancelled loses no item."""

    def __init__(
        self,
        mode: type[Mode],
        begin: Callable[[], _native.Call[_native.Stream[Any]]],
        on_up_to_date: Callable[[], object] | None = None,
        convert: Callable[[Any], T] = lambda item: item,
    ) -> None:
        self._mode, self._begin, self._on_up_to_date, self._convert = mode, begin, on_up_to_date, convert
        self._stream: _native.Stream[Any] | None = None
        self._is_closed = False

    def close(self) -> None:
        """Ends the iteration, also in another thread or task that waits for an item."""
        self._is_closed = True
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.close()

    async def _next(self) -> T | None:
        while not self._is_closed:
            if (stream := self._stream) is None:
                stream = await self._mode.run(self._begin())
                self._stream = self._stream or stream
            elif (item := stream.take()) is True:
                if self._on_up_to_date and isinstance(called := self._on_up_to_date(), Awaitable):
                    await called
            elif item is not None:
                return self._convert(item)
            elif not await self._mode.run(stream.fill()):
                break
        self.close()
        return None

    def __iter__(self: "Items[Blocking, T]") -> "Items[Blocking, T]":
        return self

    def __next__(self: "Items[Blocking, T]") -> T:
        self._require(Blocking, "for")
        if (item := block(self._next())) is None:
            raise StopIteration
        return item

    def __aiter__(self: "Items[Async, T]") -> "Items[Async, T]":
        return self

    async def __anext__(self: "Items[Async, T]") -> T:
        self._require(Async, "for")
        if (item := await self._next()) is None:
            raise StopAsyncIteration
        return item
