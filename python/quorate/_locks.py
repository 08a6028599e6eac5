"""Locks as context managers.

A lease is renewed for as long as anything refers to it. A traceback refers to the local variables of its frames, and
could keep a lock held. So a lease is never in a local variable: it goes from the native call straight into `_leases`,
and every exit from the block removes it there.
"""

import asyncio
import atexit
import threading
from collections.abc import Callable

from . import _native
from ._modes import Async, Blocking, Handle, Key, Mode, block

# Ctrl-C often ends the program. A release that runs in the background must get out before that.
atexit.register(_native.finish_releases)


class Lock(_native.Leases, Handle[Mode]):
    """Use it in `with`, or with an `AsyncClient` in `async with`. Threads and tasks may share it."""

    _thread = staticmethod(threading.get_ident)

    def __init__(self, mode: type[Mode], name: Key, take: Callable[[], _native.Call[_native.Lease]]) -> None:
        self._mode, self._name, self._take = mode, name, take

    def _new_holder(self, holder: object) -> object:
        if holder in self._leases:
            raise RuntimeError(f"the lock {self._name!r} is held here already, and is not reentrant")
        return holder

    async def _enter(self, holder: object) -> None:
        self._leases[holder] = await self._mode.run(self._take())

    def __enter__(self: "Lock[Blocking]") -> _native.Lease:
        self._require(Blocking, "with")
        holder = self._new_holder(self._thread())
        try:
            block(self._enter(holder))
            return self._leases[holder]
        except BaseException:
            self._abandon(holder)
            raise

    # `__exit__` is native. Ctrl-C can end a Python function before its first line, and would leave the lock held.

    async def __aenter__(self: "Lock[Async]") -> _native.Lease:
        self._require(Async, "with")
        holder = self._new_holder(asyncio.current_task())
        try:
            await self._enter(holder)
            return self._leases[holder]
        except BaseException:
            self._abandon(holder)
            raise

    async def __aexit__(self, raised: object, *_: object) -> None:
        await Async.run(self._leave(asyncio.current_task(), raised))
