"""The client, blocking and for asyncio."""

import builtins
import copy
import inspect
import os
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Self, TypeAlias, cast

from . import _native, _transactions
from ._collections import Hash, List, Log, Set, SortedSet
from ._iterators import Items
from ._locks import Lock
from ._modes import Async, Blocking, Handle, Key, Mode, T, Time, Value, block, operation
from ._native import FeedPage, Read, Session, Token, Written
from ._transactions import AsyncTransaction, Commit, Transaction
from .errors import BatchError, Conflict, Error, OutcomeUnknown

Merge: TypeAlias = Callable[[list[bytes]], Value]
Pairs: TypeAlias = Mapping[str, Value] | Mapping[bytes, Value] | Iterable[tuple[Key, Value]]


@dataclass(frozen=True)
class Cas:
    """The result of a compare-and-set. It is true if the value was set."""

    applied: bool
    token: Token
    """The new version, or the one that was found."""
    found: list[bytes] | None
    """After a conflict, the values that were there. A retry may not know them."""

    def __bool__(self) -> bool:
        return self.applied


def _merged(read: Read, merge: Merge | None) -> bytes | None:
    return _native.encoded(merge(values)) if merge and len(values := read.values) > 1 else read.value


def _all_of(results: list[T | Error]) -> list[T]:
    """The results of a batch, if none is an error."""
    errors = [result for result in results if isinstance(result, Error)]
    if errors:
        raise BatchError(f"{len(errors)} of {len(results)} keys failed; the first: {errors[0]}", results)
    return cast("list[T]", results)


class _Client(Handle[Mode]):
    def __init__(
        self,
        seeds: str | Iterable[str] | None = None,
        *,
        level: str | None = None,
        timeout: Time = 2,
        region: str | None = None,
        authority: str | os.PathLike[str] | None = None,
        certificate: str | os.PathLike[str] | None = None,
        user: str | None = None,
        password: str | None = None,
        token: str | None = None,
        connect_timeout: Time | None = None,
        hedging: bool = True,
    ) -> None:
        """Makes a client. Its first operation connects, and so does `with`.

        `seeds` are addresses of nodes, `host:port`; one that answers is enough. The default is QUORATE_CLUSTER, or
        else the addresses of `quorate demo`. `level` replaces each bucket's default level. `timeout` is the time for
        one operation with all its retries. `region` is where this program runs.

        `authority` is the cluster's authority.pem, and turns on TLS. Log in with a `certificate`, with `user` and
        `password`, or with a `token`. Without `hedging`, the client waits 700 ms for a stalled node, not about 20 ms.
        """
        if (user is None) != (password is None):
            raise ValueError("pass both user and password")
        if seeds is None:
            seeds = os.environ.get("QUORATE_CLUSTER") or "127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402"
        self._seeds = seeds if isinstance(seeds, str) else ",".join(seeds)
        settings = {
            "seeds": self._seeds,
            "region": region,
            "authority": authority,
            "certificate": certificate,
            "login": None if user is None else (user, password),
            "token": token,
            "connect_timeout": connect_timeout,
            "hedging": hedging,
        }
        self._bucket = _native.Bucket(settings, timeout).using(level)
        self._is_view = False

    def __repr__(self) -> str:
        return f"<quorate.{type(self).__name__} of {self._seeds}, bucket {self._bucket.name}>"

    def _view(self, bucket: _native.Bucket) -> Self:
        view = copy.copy(self)
        view._bucket, view._is_view = bucket, True
        return view

    def _at(self, level: str | None) -> _native.Bucket:
        return self._bucket if level is None else self._bucket.using(level)

    def bucket(self, name: str) -> Self:
        """A client for another bucket, with the same connections."""
        return self._view(self._bucket.using(name=name))

    def using(
        self,
        *,
        level: str | None = None,
        timeout: Time | None = None,
        session: Session | None = None,
        fence: Token | None = None,
        via: str | None = None,
        traceparent: str | None = None,
    ) -> Self:
        """A client with other options, and the same connections.

        With a `session` it reads its own writes at any level. With the token of a lock as `fence` it is linearizable,
        and a write raises `Fenced` once a later holder has written the key. `via` names the only node to ask.
        The nodes continue the trace of `traceparent`, the W3C header.
        """
        bucket = self._bucket.using(level, timeout, session, fence, via)
        view = self._view(bucket if traceparent is None else bucket.traced(traceparent))
        if session is not None:
            session._bind(view._publish)  # type: ignore[arg-type]  # It blocks or is awaited, as the view does.
        return view

    @operation
    async def close(self) -> None:
        """Closes the connections, unless `bucket` or `using` made this client. A later operation opens new ones."""
        if not self._is_view:
            await self._mode.run(self._bucket.close())

    @operation
    async def get(self, key: Key, *, level: str | None = None, merge: Merge | None = None) -> bytes | None:
        """The value, or `None`. Siblings are passed to `merge`, the oldest first; without it they raise `Siblings`."""
        return _merged(await self._mode.run(self._at(level).read(key)), merge)

    @operation
    async def read(self, key: Key, *, level: str | None = None) -> Read:
        """All values of a key, with the context for the write that replaces them."""
        return await self._mode.run(self._at(level).read(key))

    @operation
    async def put(
        self,
        key: Key,
        value: Value,
        *,
        level: str | None = None,
        context: str | None = None,
        ttl: Time | None = None,
        op_id: str | None = None,
    ) -> Written:
        """Replaces what `context` has seen. The value expires after `ttl`.

        Without a context, at `quorum` and above, it replaces every write that was acknowledged at such a level.
        """
        return await self._mode.run(self._at(level).put(key, value, context, ttl, op_id))

    @operation
    async def delete(
        self, key: Key, *, level: str | None = None, context: str | None = None, op_id: str | None = None
    ) -> Written:
        """Deletes what `context` has seen, or without one what `put` would replace."""
        return await self._mode.run(self._at(level).delete(key, context, op_id))

    @operation
    async def update(
        self,
        key: Key,
        change: Callable[[bytes | None], Value],
        *,
        level: str | None = None,
        merge: Merge | None = None,
        ttl: Time | None = None,
    ) -> bytes:
        """Reads, merges, and replaces what it has read by the result of `change`. Returns the new value.

        Concurrent updates leave siblings. At `linearizable` they do not: there `change` runs again after a conflict.
        """
        bucket = self._at(level)
        end = time.monotonic() + bucket.timeout
        while True:
            read = await self._mode.run(bucket.read(key))
            value = _native.encoded(change(_merged(read, merge)))
            try:
                if read.level != "linearizable":
                    await self._mode.run(bucket.put(key, value, read.context, ttl, None))
                    return value
                if Cas(*await self._mode.run(bucket.cas(key, value, read.token, ttl, None))):
                    return value
            except OutcomeUnknown as error:
                error.retryable = False
                raise
            if time.monotonic() > end:
                raise Conflict(f"others kept changing {key!r} until the timeout. not applied")._with(retryable=True)

    @operation
    async def cas(
        self,
        key: Key,
        value: Value | None,
        *,
        expect: Token | Value | None,
        ttl: Time | None = None,
        op_id: str | None = None,
    ) -> Cas:
        """Sets `value` if the key has the expected token or value. `None` stands for an absent key. Linearizable."""
        return Cas(*await self._mode.run(self._bucket.cas(key, value, expect, ttl, op_id)))

    @operation
    async def incr(self, key: Key, by: int = 1, *, op_id: str | None = None) -> int:
        """Adds to a number, and returns the sum. An absent key counts as 0. Linearizable."""
        return await self._mode.run(self._bucket.incr(key, by, op_id))

    @operation
    async def append(self, key: Key, tail: Value, *, op_id: str | None = None) -> int:
        """Appends to a value, and returns its length. Linearizable."""
        return await self._mode.run(self._bucket.append(key, tail, op_id))

    @operation
    async def set_if_greater(self, key: Key, number: int, *, op_id: str | None = None) -> int:
        """Raises a number to at least this one, and returns what the key holds then. Linearizable."""
        return await self._mode.run(self._bucket.set_if_greater(key, number, op_id))

    @operation
    async def expire(self, key: Key, ttl: Time, *, op_id: str | None = None) -> bool:
        """Makes the value expire after `ttl`. Returns whether there is one. Linearizable."""
        return await self._mode.run(self._bucket.expire(key, ttl, op_id))

    @operation
    async def persist(self, key: Key, *, op_id: str | None = None) -> bool:
        """Makes the value stay. Returns whether there is one. Linearizable."""
        return await self._mode.run(self._bucket.persist(key, op_id))

    @operation
    async def settle(self, key: Key, op_id: str) -> bool:
        """Whether an operation was applied to this key. If not, it never will be. May raise `OutcomeUnknown`."""
        return await self._mode.run(self._bucket.settle(key, op_id))

    @operation
    async def read_many(self, keys: Iterable[Key], *, level: str | None = None) -> builtins.list[Read]:
        """Reads many keys at once. Raises `BatchError` if any fails."""
        if isinstance(keys, str | bytes):
            raise TypeError("pass a list of keys, not one key")
        return _all_of(await self._mode.run(self._at(level).read_many(list(keys))))

    @operation
    async def put_many(self, pairs: Pairs, *, level: str | None = None) -> builtins.list[Written]:
        """Writes many keys at once. It is no transaction: `BatchError` tells the outcome of each if any fails."""
        listed = [(key, value) for key, value in (pairs.items() if isinstance(pairs, Mapping) else pairs)]
        results = await self._mode.run(self._at(level).put_many(listed))
        for unknown in (it for it in results if isinstance(it, OutcomeUnknown)):
            unknown._mode = self._mode
        return _all_of(results)

    @operation
    async def count(
        self, prefix: Key = "", *, after: Key | None = None, before: Key | None = None, level: str | None = None
    ) -> int:
        """The number of keys that begin with `prefix`."""
        return await self._mode.run(self._at(level).count((prefix, after, before, False, None)))

    def scan(
        self,
        prefix: Key = "",
        *,
        after: Key | None = None,
        before: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        level: str | None = None,
    ) -> Items[Mode, Read]:
        """Reads the keys with `prefix`, above `after` and below `before`, in byte order. It is no snapshot."""
        return Items(self._mode, lambda: self._at(level).scan((prefix, after, before, reverse, limit)))

    def keys(
        self,
        prefix: Key = "",
        *,
        after: Key | None = None,
        before: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        level: str | None = None,
    ) -> Items[Mode, bytes]:
        """As `scan`, without the values."""
        return Items(self._mode, lambda: self._at(level).keys((prefix, after, before, reverse, limit)))

    def watch(
        self,
        key: Key,
        *,
        level: str | None = None,
        resume: Session | None = None,
        report_outages: bool = False,
        on_up_to_date: Callable[[], object] | None = None,
    ) -> Items[Mode, Read]:
        """What a key holds, and again whenever that changes. It skips what `resume` has seen, and adds to that.

        With `report_outages` it raises once no node could read the key for five seconds. The iteration calls
        `on_up_to_date` once it has yielded all that was there: at the start, and after each rescan.
        """
        return Items(self._mode, lambda: self._at(level).watch(key, False, resume, report_outages), on_up_to_date)

    def watch_prefix(
        self,
        prefix: Key,
        *,
        level: str | None = None,
        resume: Session | None = None,
        report_outages: bool = False,
        on_up_to_date: Callable[[], object] | None = None,
    ) -> Items[Mode, Read]:
        """As `watch`, for all keys that begin with `prefix`."""
        return Items(self._mode, lambda: self._at(level).watch(prefix, True, resume, report_outages), on_up_to_date)

    def feed(
        self,
        cursor: str | None = None,
        *,
        prefix: Key = b"",
        share: str = "0/1",
        skip_existing: bool = False,
        report_outages: bool = False,
    ) -> Items[Mode, FeedPage]:
        """The bucket's change feed, page by page: the last state of every key that has changed since `cursor`.

        Without a cursor it lists all keys first, unless `skip_existing`. `share="0/4"` is a quarter of the partitions.
        """
        return Items(self._mode, lambda: self._bucket.feed(prefix, cursor, share, skip_existing, report_outages))

    @operation
    async def _publish(self, session: Session, level: str) -> None:
        await self._mode.run(self._bucket.publish(session, level))

    def lock(
        self,
        name: Key,
        *,
        ttl: Time = 10,
        wait: Time | None = None,
        holder: Value | None = None,
        permits: int | None = None,
    ) -> Lock[Mode]:
        """A lock for `with`. It is renewed while the block runs, and is free `ttl` after its holder has died.

        After `wait`, raises `LockTaken`. Readers of the key `name` see `holder`. `permits` makes it a semaphore.
        """
        return Lock(self._mode, name, lambda: self._bucket.lock(name, ttl, wait, holder, permits))

    def commit(self) -> Commit[Mode]:
        """Begins a transaction that is sent in one request."""
        return Commit(self._mode, self._bucket)

    def hash(self, key: Key, *, level: str | None = None) -> Hash[Mode]:
        """The hash under a key."""
        return Hash(self._mode, self._at(level), key)

    def set(self, key: Key, *, level: str | None = None) -> Set[Mode]:
        """The set under a key."""
        return Set(self._mode, self._at(level), key)

    def sorted_set(self, key: Key, *, level: str | None = None) -> SortedSet[Mode]:
        """The sorted set under a key."""
        return SortedSet(self._mode, self._at(level), key)

    def list(self, key: Key, *, level: str | None = None) -> List[Mode]:
        """The list under a key."""
        return List(self._mode, self._at(level), key)

    def log(self, key: Key, *, level: str | None = None) -> Log[Mode]:
        """The log under a key."""
        return Log(self._mode, self._at(level), key)


class Client(_Client[Blocking]):
    """A client whose operations block. Threads may share it, and a forked child may go on using it."""

    _mode = Blocking

    def __enter__(self) -> Self:
        self._bucket.connect().wait()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def transaction(self, decide: Callable[[Transaction], T]) -> T:
        """Runs `decide`, commits its writes if nothing that it has read has changed, and returns its result.

        Otherwise `decide` runs again, so it should have no other effects. If it raises, nothing is written.
        """

        async def run(transaction: Transaction) -> T:
            result = decide(transaction)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError("an async function needs an AsyncClient")
            return result

        return block(_transactions.run(Transaction, self._bucket, run))


class AsyncClient(_Client[Async]):
    """A client for asyncio. It has the methods of `Client`; await those that ask the cluster."""

    _mode = Async

    async def __aenter__(self) -> Self:
        await Async.run(self._bucket.connect())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def transaction(self, decide: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        """As `Client.transaction`, with an async function."""

        def run(transaction: AsyncTransaction) -> Awaitable[T]:
            if not inspect.isawaitable(result := decide(transaction)):
                raise TypeError("an AsyncClient needs a function with `async def`")
            return result

        return await _transactions.run(AsyncTransaction, self._bucket, run)
