"""Transactions: in one request, or by a function that reads and writes."""

import inspect
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from copy import copy
from dataclasses import dataclass
from typing import Any, Generic, Self, TypeVar, cast

from . import _native
from ._codec import Codec
from ._collections import Hash, List, Set, SortedSet
from ._modes import Async, Blocking, Handle, In, Key, Mode, Out, T, Time, Value, awaited, operation
from ._native import Change
from ._results import Committed, Read
from .errors import NotApplied


class _Writer(Handle[Mode], ABC, Generic[Mode, In]):
    """The writes that both kinds have. They are sent with the commit, so none is awaited."""

    _name: str
    _codec: Codec

    @abstractmethod
    def _add(self, change: Change) -> Self: ...

    def bucket(self, name: str) -> Self:
        """The same transaction, for keys of another bucket."""
        view = copy(self)
        view._name = name
        return view

    def put(self, key: Key, value: In, *, ttl: Time | None = None) -> Self:
        """Sets a value, which expires after `ttl`."""
        return self._add(Change.put(key, (self._codec.encode(value), self._codec.is_json), ttl))

    def delete(self, key: Key) -> Self:
        """Deletes a key."""
        return self._add(Change.delete(key))

    def incr(self, key: Key, by: int = 1, *, ttl: Time | None = None) -> Self:
        """Adds to a number. Other changes of the key conflict only if this transaction reads or checks it.

        With `ttl`, the key gets that expiry unless it has one.
        """
        return self._add(Change.incr(key, by, ttl))

    def expire(self, key: Key, ttl: Time) -> Self:
        """Makes a value or a collection expire `ttl` after the commit. Only a later put or delete replaces that."""
        return self._add(Change.expire(key, ttl))

    def persist(self, key: Key) -> Self:
        """Takes the expiry off a value or a collection."""
        return self._add(Change.persist(key))

    def _add_expiring(self, key: Key, change: Change, ttl: Time | None) -> Self:
        # A wrong `ttl` must raise before the change is added.
        expiry = None if ttl is None else Change.expire(key, ttl)
        self._add(change)
        return self if expiry is None else self._add(expiry)


class _PlainWriter(_Writer[Mode, Value]):
    def append(self, key: Key, tail: Value, *, ttl: Time | None = None) -> Self:
        """Appends to a value. With `ttl`, the key gets that expiry anew."""
        return self._add_expiring(key, Change.append(key, tail), ttl)

    def push(self, log: Key, entry: Value) -> Self:
        """Appends an entry to a log."""
        return self._add(Change.push(log, entry))


class _Commit(_Writer[Mode, In], Generic[Mode, In, Out]):
    def __init__(
        self, mode: type[Mode], bucket: _native.Bucket, codec: Codec, name: str, changes: list[tuple[str, Change]]
    ) -> None:
        self._mode, self._bucket, self._codec, self._name, self._changes = mode, bucket, codec, name, changes

    def _add(self, change: Change) -> Self:
        self._changes.append((self._name, change))
        return self

    def check(self, key: Key, expect: _native.Token | In | None) -> Self:
        """Nothing is applied unless the key has this token or value. `None` expects an absent key."""
        return self._add(Change.check(key, self._codec.encode_expected(expect)))

    def get(self, key: Key) -> Self:
        """Reads a key that is neither checked nor changed, for `Committed.value`."""
        return self._add(Change.get(key))

    @operation
    async def send(self, *, op_id: str | None = None, idempotency_key: str | None = None) -> Committed[Out]:
        """Applies all of the transaction or nothing. Raises `Conflict` if a check fails.

        For 24 hours, a transaction with the same `idempotency_key` changes nothing: see `Committed.repeated`.
        """
        committed = await self._mode.run(self._bucket.commit(self._changes, (op_id, idempotency_key)))
        return Committed(committed, self._codec)

    @operation
    async def settle(self, op_id: str, *, idempotency_key: str | None = None) -> bool:
        """Whether the transaction `op_id` was applied. If not, it never will be.

        That transaction had the same keys as this one, and the same `idempotency_key` if any.
        """
        return await self._mode.run(self._bucket.settle_commit(self._changes, op_id, idempotency_key))


class Commit(_Commit[Mode, Value, bytes], _PlainWriter[Mode]):
    """A transaction in one request: `kv.commit().check("a", 5).incr("a", -1).incr("b").send()`."""

    def json(self) -> "JsonCommit[Mode, Any]":
        """The same transaction, with JSON values."""
        return JsonCommit(self._mode, self._bucket, self._codec.as_json(), self._name, self._changes)


class JsonCommit(_Commit[Mode, T, T]):
    """A `Commit` with JSON values."""


@dataclass
class _Within:
    native: _native.Transaction
    bucket: str

    def collection(
        self, key: Key, name: str, arguments: tuple[object, ...], idempotency_key: str | None
    ) -> _native.Call[Any]:
        if idempotency_key is not None:
            raise NotApplied(f"{name} takes no idempotency key within a transaction: use `claim`. not applied")
        return self.native.collection(self.bucket, key, name, arguments)


class _Try(_Writer[Mode, In], Generic[Mode, In, Out]):
    def __init__(self, native: _native.Transaction, name: str, codec: Codec) -> None:
        self._native, self._name, self._codec = native, name, codec

    def _add(self, change: Change) -> Self:
        self._native.change(self._name, change)
        return self

    @operation
    async def get(self, key: Key) -> Out | None:
        """The value of a key, with what this transaction has done to it. Siblings go to the client's resolver."""
        found = await self._mode.run(self._native.get(self._name, key))
        value = self._codec.single(found) if isinstance(found, _native.Read) else self._codec.decode(key, found)
        return cast("Out | None", value)

    @operation
    async def read(self, key: Key) -> Read[Out]:
        """A key as it was before this transaction, with all its siblings."""
        return Read(await self._mode.run(self._native.read(self._name, key)), self._codec)

    @operation
    async def claim(self, idempotency_key: str) -> bool:
        """Returns false if a transaction of the last 24 hours has committed a claim of this text.

        Otherwise the commit stores a receipt. Begin with `if not tx.claim(order): return`.
        """
        return await self._mode.run(self._native.claim(self._name, idempotency_key))


class _PlainTry(_Try[Mode, Value, bytes], _PlainWriter[Mode]):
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


class JsonTransaction(_Try[Blocking, T, T]):
    """A `Transaction` with JSON values."""

    _mode = Blocking


@awaited
class AsyncJsonTransaction(_Try[Async, T, T]):
    """An `AsyncTransaction` with JSON values."""

    _mode = Async


class Transaction(_PlainTry[Blocking]):
    """What `Client.transaction` passes to its function."""

    _mode = Blocking

    def json(self) -> JsonTransaction[Any]:
        """The same transaction, with JSON values."""
        return JsonTransaction(self._native, self._name, self._codec.as_json())


@awaited
class AsyncTransaction(_PlainTry[Async]):
    """What `AsyncClient.transaction` passes to its function. Await its reads, `claim` and its collections' calls."""

    _mode = Async

    def json(self) -> AsyncJsonTransaction[Any]:
        """The same transaction, with JSON values."""
        return AsyncJsonTransaction(self._native, self._name, self._codec.as_json())


Try = TypeVar("Try", bound=_Try[Any, Any, Any])


async def _decided(transaction: Try, decide: Callable[[Try], Any]) -> Any:
    result = decide(transaction)
    if transaction._mode is Async:
        if not inspect.isawaitable(result):
            raise TypeError("an AsyncClient needs a function with `async def`")
        return await result
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("an async function needs an AsyncClient")
    return result


async def run(kind: type[Try], bucket: _native.Bucket, codec: Codec, decide: Callable[[Try], Awaitable[T] | T]) -> T:
    """Runs `decide` for each try of the Rust client. Its exception counts only if its reads were consistent."""
    wait = kind._mode.run
    native = await wait(bucket.begin())
    end = time.monotonic() + bucket.timeout
    try:
        while True:
            try:
                result: T = await _decided(kind(native, bucket.name, codec), decide)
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
    finally:
        # A traceback may keep `native` alive. A cancelled transaction must send nothing more.
        native.abandon()
