"""Transactions: in one request, or by a function that reads and writes."""

import copy
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, Self, TypeVar

from . import _native
from ._collections import Hash, List, Set, SortedSet
from ._modes import Async, Blocking, Handle, Key, Mode, T, Time, Value, operation
from ._native import Change
from .errors import NotApplied


class _Writer(Handle[Mode], ABC):
    """The writes that both kinds have. They are sent with the commit, so none is awaited."""

    _name: str

    @abstractmethod
    def _add(self, change: Change) -> Self: ...

    def bucket(self, name: str) -> Self:
        """The same transaction, for keys of another bucket."""
        view = copy.copy(self)
        view._name = name
        return view

    def put(self, key: Key, value: Value, *, ttl: Time | None = None) -> Self:
        """Sets a value."""
        return self._add(Change.put(key, value, ttl))

    def delete(self, key: Key) -> Self:
        """Deletes a key."""
        return self._add(Change.delete(key))

    def incr(self, key: Key, by: int = 1) -> Self:
        """Adds to a number. Other changes of the key conflict only if this transaction reads or checks it."""
        return self._add(Change.incr(key, by))

    def append(self, key: Key, tail: Value) -> Self:
        """Appends to a value."""
        return self._add(Change.append(key, tail))

    def push(self, log: Key, entry: Value) -> Self:
        """Appends an entry to a log."""
        return self._add(Change.push(log, entry))


class Commit(_Writer[Mode]):
    """A transaction in one request: `kv.commit().check("a", 5).incr("a", -1).incr("b").send()`."""

    def __init__(self, mode: type[Mode], bucket: _native.Bucket) -> None:
        self._mode, self._bucket, self._name = mode, bucket, bucket.name
        self._changes: list[tuple[str, Change]] = []

    def _add(self, change: Change) -> Self:
        self._changes.append((self._name, change))
        return self

    def check(self, key: Key, expect: _native.Token | Value | None) -> Self:
        """Nothing is applied unless the key has this token or value. `None` expects an absent key."""
        return self._add(Change.check(key, expect))

    def get(self, key: Key) -> Self:
        """Reads a key that is neither checked nor changed, for `Committed.values`."""
        return self._add(Change.get(key))

    @operation
    async def send(self, *, op_id: str | None = None) -> _native.Committed:
        """Applies all of it or nothing. Raises `Conflict` if a check fails."""
        return await self._mode.run(self._bucket.commit(self._changes, op_id))

    @operation
    async def settle(self, op_id: str) -> bool:
        """Whether the transaction `op_id`, which had the same keys, was applied. If not, it never will be."""
        return await self._mode.run(self._bucket.settle_commit(self._changes, op_id))


@dataclass
class _Within:
    native: _native.Transaction
    bucket: str

    def collection(self, key: Key, name: str, arguments: tuple[object, ...]) -> _native.Call[Any]:
        return self.native.collection(self.bucket, key, name, arguments)


class _Try(_Writer[Mode]):
    def __init__(self, native: _native.Transaction, name: str) -> None:
        self._native, self._name = native, name

    def _add(self, change: Change) -> Self:
        self._native.change(self._name, change)
        return self

    @operation
    async def get(self, key: Key) -> bytes | None:
        """The value of a key, with what this transaction has done to it."""
        return await self._mode.run(self._native.get(self._name, key))

    @operation
    async def read(self, key: Key) -> _native.Read:
        """A key as it was before this transaction, with all its siblings."""
        return await self._mode.run(self._native.read(self._name, key))

    def hash(self, key: Key) -> Hash[Mode]:
        """The hash under a key, within this transaction. Each of its calls counts as a read of the key."""
        return Hash(self._mode, _Within(self._native, self._name), key)

    def set(self, key: Key) -> Set[Mode]:
        """The set under a key, within this transaction. Each of its calls counts as a read of the key."""
        return Set(self._mode, _Within(self._native, self._name), key)

    def sorted_set(self, key: Key) -> SortedSet[Mode]:
        """The sorted set under a key, within this transaction. Each of its calls counts as a read of the key."""
        return SortedSet(self._mode, _Within(self._native, self._name), key)

    def list(self, key: Key) -> List[Mode]:
        """The list under a key, within this transaction. Each of its calls counts as a read of the key."""
        return List(self._mode, _Within(self._native, self._name), key)


class Transaction(_Try[Blocking]):
    """What `Client.transaction` passes to its function."""

    _mode = Blocking


class AsyncTransaction(_Try[Async]):
    """What `AsyncClient.transaction` passes to its function. Await its reads and the calls of its collections."""

    _mode = Async


Try = TypeVar("Try", Transaction, AsyncTransaction)


async def run(kind: type[Try], bucket: _native.Bucket, decide: Callable[[Try], Awaitable[T]]) -> T:
    """Runs `decide` for each try of the Rust client. Its exception counts only if its reads were consistent."""
    wait = Blocking.run if kind is Transaction else Async.run
    native = await wait(bucket.begin())
    end = time.monotonic() + bucket.timeout
    while True:
        try:
            result = await decide(kind(native, bucket.name))
        except Exception:
            if (again := await wait(native.end(False))) is None:
                raise
        else:
            if time.monotonic() > end:
                late = f"the transaction's function ran beyond the timeout of {bucket.timeout}s. not applied"
                raise NotApplied(late)._with(retryable=True)
            if (again := await wait(native.end(True))) is None:
                return result
        native = again
