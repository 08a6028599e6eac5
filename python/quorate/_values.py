"""The operations on values, which plain clients and their JSON views share."""

import asyncio
import copy
import random
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, Literal, Self, TypeAlias, cast

from . import _native
from ._codec import Codec, Merge, Resolver
from ._iterators import Items
from ._levels import Level
from ._modes import Blocking, Handle, In, Key, Mode, Out, T, Time, operation
from ._native import Session, Token, Written
from ._results import Cas, FeedPage, Read
from .errors import BatchError, Conflict, Error, OutcomeUnknown

Pairs: TypeAlias = Mapping[str, In] | Mapping[bytes, In] | Iterable[tuple[Key, In]]

# How long `update` tries if the program has named no timeout. It may have to wait for many others.
_UPDATE_SECONDS = 10

# The pause after a conflict doubles so often. It begins at about the time that a try takes.
_DOUBLINGS_MAX = 4


def _all_of(results: list[T | Error]) -> list[T]:
    """The results of a batch, if none is an error."""
    errors = [result for result in results if isinstance(result, Error)]
    if errors:
        raise BatchError(f"{len(errors)} of {len(results)} keys failed; the first: {errors[0]}", results)
    return cast("list[T]", results)


class Values(Handle[Mode], Generic[Mode, In, Out]):
    """A bucket with its options. It takes values of the type `In`, and returns values of the type `Out`."""

    def __init__(self, seeds: str, bucket: _native.Bucket, codec: Codec) -> None:
        self._seeds, self._bucket, self._codec = seeds, bucket, codec

    def __repr__(self) -> str:
        return f"<quorate.{type(self).__name__} of {self._seeds}, bucket {self._bucket.name}>"

    def _view(self, bucket: _native.Bucket, resolve: Resolver[Out, In] | None) -> Self:
        view = copy.copy(self)
        view._bucket, view._codec = bucket, self._codec.resolving(resolve)
        return view

    def _at(self, level: Level | None) -> _native.Bucket:
        return self._bucket if level is None else self._bucket.using(level)

    def _content(self, value: In) -> "_native._Content":
        return self._codec.encode(value), self._codec.is_json

    def _read(self, native: _native.Read) -> Read[Out]:
        return Read(native, self._codec)

    def bucket(self, name: str, *, resolve: Resolver[Out, In] | None = None) -> Self:
        """A client for another bucket, with the same connections and options. See `using` for `resolve`."""
        return self._view(self._bucket.using(name=name), resolve)

    def using(
        self,
        *,
        level: Level | None = None,
        timeout: Time | None = None,
        session: Session | None = None,
        fence: Token | None = None,
        resolve: Resolver[Out, In] | None = None,
        via: str | None = None,
        traceparent: str | None = None,
    ) -> Self:
        """A client with other options, and the same connections.

        `level` is a default: `cas`, `incr` and transactions stay linearizable. With a `session` the client reads its
        own writes at any level. With the token of a lock as `fence` the client is linearizable, and a write or a
        transaction raises `Fenced` once a later holder has written one of its keys.

        `resolve` makes one value of siblings in every read: `"newest"`, or a function that merges a list of at least
        two values, the oldest first. `via` names the only node to ask. The nodes continue the trace of `traceparent`,
        the W3C header.
        """
        bucket = self._bucket.using(level, timeout, session, fence, via)
        view = self._view(bucket if traceparent is None else bucket.traced(traceparent), resolve)
        if session is not None:
            session._bind(view.publish)  # type: ignore[arg-type]  # It blocks or is awaited, as the view does.
        return view

    @operation
    async def publish(self, level: Literal["all", "each_quorum"] = "all") -> None:
        """A causal barrier: whoever reads a later write sees all that this client's session has written or read.

        `each_quorum` is enough for readers at `local_quorum`. Raises `ValueError` if the client has no session.
        """
        await self._mode.run(self._bucket.publish(level))

    @operation
    async def get(self, key: Key, *, level: Level | None = None, merge: Merge[Out, In] | None = None) -> Out | None:
        """The value, or `None`. Siblings go to `merge` or else to the resolver; with neither they raise `Siblings`."""
        codec = self._codec.resolving(merge)
        value: Out | None = codec.single(await self._mode.run(self._at(level).read(key)))
        return value

    @operation
    async def read(self, key: Key, *, level: Level | None = None) -> Read[Out]:
        """All values of a key, with the context for the write that replaces them."""
        return self._read(await self._mode.run(self._at(level).read(key)))

    @operation
    async def put(
        self,
        key: Key,
        value: In,
        *,
        level: Level | None = None,
        context: str | None = None,
        ttl: Time | None = None,
        op_id: str | None = None,
        idempotency_key: str | None = None,
    ) -> Written:
        """Replaces what `context` has seen. The value expires after `ttl`.

        Without a context, at `quorum` and above, it replaces every write that was acknowledged at such a level. Two
        concurrent puts leave siblings, unless they are linearizable.

        A write with an `idempotency_key` and no context is linearizable. For 24 hours, the same write with the same
        text is not applied again, and gets the first answer. The same text with another value raises `NotApplied`.
        """
        call = self._at(level).put(key, self._content(value), context, ttl, (op_id, idempotency_key))
        return await self._mode.run(call)

    @operation
    async def delete(
        self,
        key: Key,
        *,
        level: Level | None = None,
        context: str | None = None,
        op_id: str | None = None,
        idempotency_key: str | None = None,
    ) -> Written:
        """Deletes what `context` has seen, or without one what `put` would replace."""
        return await self._mode.run(self._at(level).delete(key, context, (op_id, idempotency_key)))

    @operation
    async def update(
        self,
        key: Key,
        change: Callable[[Out | None], In],
        *,
        level: Level | None = None,
        merge: Merge[Out, In] | None = None,
        ttl: Time | None = None,
    ) -> Out:
        """Reads, merges as `get` does, and replaces what it has read by the result of `change`. Returns the new value.

        No concurrent update is lost: after a conflict `change` runs again, until the timeout, or for 10 seconds if none
        is named. The key keeps its content type, and the moment of its expiry unless `ttl` sets another.

        If a level below `linearizable` is named, or the bucket's level is weak or local, concurrent updates leave
        siblings instead.
        """
        bucket, codec = self._at(level), self._codec.resolving(merge)
        left = bucket.timeout if bucket.has_timeout else _UPDATE_SECONDS
        end, tries = time.monotonic() + left, 0

        def in_time() -> _native.Bucket:
            """The requests share a named timeout. A slow `change` does not use it up."""
            return bucket.using(timeout=max(0, left)) if bucket.has_timeout else bucket

        while True:
            began = time.monotonic()
            read = await self._mode.run(in_time().read_to_replace(key))
            left -= time.monotonic() - began
            value = _native.encoded(codec.encode(change(codec.single(read))))
            if await self._mode.run(in_time().replace(read, (value, codec.is_json), ttl)):
                return cast(Out, codec.decode(key, value))
            now, tries = time.monotonic(), tries + 1
            # A try that the timeout cuts short may leave its outcome unknown.
            spare = end - now - 2 * (now - began)
            if spare < 0:
                raise Conflict(f"others kept changing {key!r} until the timeout. not applied")._with(retryable=True)
            pause = random.random() * min((now - began) * 2 ** min(tries, _DOUBLINGS_MAX), spare / 2)
            if self._mode is Blocking:
                time.sleep(pause)
            else:
                await asyncio.sleep(pause)
            left = end - time.monotonic()

    @operation
    async def cas(
        self,
        key: Key,
        value: In | None,
        *,
        expect: Token | In | None,
        ttl: Time | None = None,
        op_id: str | None = None,
        idempotency_key: str | None = None,
    ) -> Cas[Out]:
        """Sets `value` if the key has the expected token or value. `None` stands for an absent key. Linearizable.

        Siblings count as the value that the resolver makes of them.
        """
        content, expected = None if value is None else self._content(value), self._codec.encode_expected(expect)
        call = self._bucket.cas(key, content, expected, ttl, (op_id, idempotency_key))
        applied, token, found = await self._mode.run(call)
        if found and self._codec.resolves_to(key, found, expected):
            call = self._bucket.cas(key, content, token, ttl, (None, idempotency_key))
            applied, token, found = await self._mode.run(call)
        return Cas(applied, token, None if found is None else self._codec.decode_all(key, found))

    @operation
    async def incr(
        self,
        key: Key,
        by: int = 1,
        *,
        ttl: Time | None = None,
        op_id: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Adds to a number, and returns the sum. An absent key counts as 0. Linearizable.

        With `ttl`, the key gets that expiry unless it has one, so the count begins anew after that time.
        """
        return await self._mode.run(self._bucket.incr(key, by, ttl, (op_id, idempotency_key)))

    @operation
    async def set_if_greater(
        self, key: Key, number: int, *, op_id: str | None = None, idempotency_key: str | None = None
    ) -> int:
        """Raises a number to at least this one, and returns what the key holds then. Linearizable."""
        return await self._mode.run(self._bucket.set_if_greater(key, number, (op_id, idempotency_key)))

    @operation
    async def expire(
        self, key: Key, ttl: Time, *, op_id: str | None = None, idempotency_key: str | None = None
    ) -> bool:
        """Makes the value expire after `ttl`. Returns whether there is one. Linearizable."""
        return await self._mode.run(self._bucket.expire(key, ttl, (op_id, idempotency_key)))

    @operation
    async def persist(self, key: Key, *, op_id: str | None = None, idempotency_key: str | None = None) -> bool:
        """Makes the value stay. Returns whether there is one. Linearizable."""
        return await self._mode.run(self._bucket.persist(key, (op_id, idempotency_key)))

    @operation
    async def settle(self, key: Key | OutcomeUnknown, op_id: str | None = None) -> bool:
        """Whether an operation was applied. If not, it never will be.

        Pass the `OutcomeUnknown` that the operation has raised, or in another process its key and its `op_id`.
        Raises `OutcomeUnknown` again while too few replicas answer. Nothing can stop an eventual write, so one that
        has not arrived stays unknown: repeat it with `op_id`.
        """
        if isinstance(key, OutcomeUnknown) and op_id is None:
            return await key._settle(self._mode, self._bucket.timeout)
        if isinstance(key, OutcomeUnknown) or op_id is None:
            raise TypeError("pass either an OutcomeUnknown, or a key and an op_id")
        return await self._mode.run(self._bucket.settle(key, op_id))

    @operation
    async def read_many(self, keys: Iterable[Key], *, level: Level | None = None) -> list[Read[Out]]:
        """Reads many keys at once. Raises `BatchError` if any fails."""
        if isinstance(keys, str | bytes):
            raise TypeError("pass a list of keys, not one key")
        results = await self._mode.run(self._at(level).read_many(list(keys)))
        return _all_of([it if isinstance(it, Error) else self._read(it) for it in results])

    @operation
    async def put_many(self, pairs: Pairs[In], *, level: Level | None = None, ttl: Time | None = None) -> list[Written]:
        """Writes many keys at once, which expire after `ttl`.

        A batch is no transaction: `BatchError` tells the outcome of each key if any fails.
        """
        each: Iterable[tuple[Any, In]] = pairs.items() if isinstance(pairs, Mapping) else pairs
        listed = [(key, self._content(value)) for key, value in each]
        results = await self._mode.run(self._at(level).put_many(listed, ttl))
        for unknown in (it for it in results if isinstance(it, OutcomeUnknown)):
            unknown._mode = self._mode
        return _all_of(results)

    @operation
    async def count(
        self, prefix: Key = "", *, after: Key | None = None, before: Key | None = None, level: Level | None = None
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
        level: Level | None = None,
    ) -> Items[Mode, Read[Out]]:
        """Reads the keys with `prefix`, above `after` and below `before`, in byte order. It is no snapshot."""
        bounds = (prefix, after, before, reverse, limit)
        return Items(self._mode, lambda: self._at(level).scan(bounds), convert=self._read)

    def keys(
        self,
        prefix: Key = "",
        *,
        after: Key | None = None,
        before: Key | None = None,
        reverse: bool = False,
        limit: int | None = None,
        level: Level | None = None,
    ) -> Items[Mode, bytes]:
        """As `scan`, without the values."""
        return Items(self._mode, lambda: self._at(level).keys((prefix, after, before, reverse, limit)))

    def watch(
        self,
        key: Key,
        *,
        level: Level | None = None,
        resume: Session | None = None,
        report_outages: bool = False,
        on_up_to_date: Callable[[], object] | None = None,
    ) -> Items[Mode, Read[Out]]:
        """What a key holds, and again whenever that changes. It skips what `resume` has seen, and adds to that.

        With `report_outages` it raises once no node could read the key for five seconds. The iteration calls
        `on_up_to_date` once it has yielded all that was there: at the start, and after each rescan.
        """
        return Items(
            self._mode, lambda: self._at(level).watch(key, False, resume, report_outages), on_up_to_date, self._read
        )

    def watch_prefix(
        self,
        prefix: Key,
        *,
        level: Level | None = None,
        resume: Session | None = None,
        report_outages: bool = False,
        on_up_to_date: Callable[[], object] | None = None,
    ) -> Items[Mode, Read[Out]]:
        """As `watch`, for all keys that begin with `prefix`."""
        return Items(
            self._mode, lambda: self._at(level).watch(prefix, True, resume, report_outages), on_up_to_date, self._read
        )

    def feed(
        self,
        cursor: str | None = None,
        *,
        prefix: Key = b"",
        share: str = "0/1",
        skip_existing: bool = False,
        report_outages: bool = False,
    ) -> Items[Mode, FeedPage[Out]]:
        """The bucket's change feed, page by page: the last state of every key that has changed since `cursor`.

        Without a cursor it lists all keys first, unless `skip_existing`. `share="0/4"` is a quarter of the partitions.
        """
        return Items(
            self._mode,
            lambda: self._bucket.feed(prefix, cursor, share, skip_existing, report_outages),
            convert=lambda page: FeedPage(page, self._codec),
        )
