"""Locks as context managers."""

import asyncio
import threading
from collections.abc import Callable

from . import _native
from ._modes import Async, Blocking, Handle, Key, Mode, block
from .errors import LockLost


class Lock(Handle[Mode]):
    """Use it in `with`, or with an `AsyncClient` in `async with`. Threads and tasks may share it."""

    def __init__(self, mode: type[Mode], name: Key, take: Callable[[], _native.Call[_native.Lease]]) -> None:
        self._mode, self._name, self._take = mode, name, take
        self._leases: dict[object, _native.Lease] = {}

    def _holder(self) -> object:
        return threading.get_ident() if self._mode is Blocking else asyncio.current_task()

    async def _enter(self) -> _native.Lease:
        if self._holder() in self._leases:
            raise RuntimeError(f"the lock {self._name!r} is held here already, and is not reentrant")
        lease = self._leases[self._holder()] = await self._mode.run(self._take())
        return lease

    async def _exit(self, raised: object) -> None:
        # Frameworks may leave a block in another thread or task than they entered it in.
        lease = self._leases.pop(self._holder(), None) or self._leases.popitem()[1]
        if not await self._mode.run(lease._release()) and raised is None:
            raise LockLost(f"the lock {self._name!r} was lost before its block ended; what the block wrote stays")

    def __enter__(self: "Lock[Blocking]") -> _native.Lease:
        self._require(Blocking, "with")
        return block(self._enter())

    def __exit__(self, raised: object, *_: object) -> None:
        block(self._exit(raised))

    async def __aenter__(self: "Lock[Async]") -> _native.Lease:
        self._require(Async, "with")
        return await self._enter()

    async def __aexit__(self, raised: object, *_: object) -> None:
        await self._exit(raised)
