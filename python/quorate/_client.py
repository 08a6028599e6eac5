"""The clients, blocking and for asyncio, and their JSON views."""

import os
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Self, TypeVar

from . import _native, _transactions
from ._codec import Codec, Resolver
from ._collections import Hash, List, Log, Set, SortedSet
from ._levels import Level
from ._locks import Lock
from ._modes import Async, Blocking, Key, Mode, T, Time, Value, awaited, block, needs_await, operation
from ._transactions import AsyncJsonTransaction, AsyncTransaction, Commit, JsonCommit, JsonTransaction, Transaction
from ._values import Values

Json = TypeVar("Json")


class _Client(Values[Mode, Value, bytes]):
    def __init__(
        self,
        seeds: str | Iterable[str] | None = None,
        *,
        level: Level | None = None,
        timeout: Time | None = None,
        resolve: Resolver[bytes, Value] | None = None,
        region: str | None = None,
        zone: str | None = None,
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
        one operation with all its retries: by default 2 s, and 15 s for `create_bucket` and `enable_feed`; both
        defaults grow if the nodes are far apart. `region` and `zone` are where this program runs.

        `resolve` makes one value of siblings in every read: `"newest"`, or a function that merges a list of values.

        `authority` is the cluster's authority.pem, and turns on TLS. Log in with a `certificate`, with `user` and
        `password`, or with a `token`. Without `hedging`, the client waits 700 ms for a stalled node, not about 20 ms.
        """
        if (user is None) != (password is None):
            raise ValueError("pass both user and password")
        if user is not None and token is not None:
            raise ValueError("pass either user and password, or a token")
        if seeds is None:
            seeds = os.environ.get("QUORATE_CLUSTER") or "127.0.0.1:7400,127.0.0.1:7401,127.0.0.1:7402"
        seeds = seeds if isinstance(seeds, str) else ",".join(seeds)
        settings = {
            "seeds": seeds,
            "region": region,
            "zone": zone,
            "authority": authority,
            "certificate": certificate,
            "login": None if user is None else (user, password),
            "token": token,
            "connect_timeout": connect_timeout,
            "hedging": hedging,
        }
        super().__init__(seeds, _native.Bucket(settings, timeout).using(level), Codec().resolving(resolve))
        self._is_view = False

    def _view(self, bucket: _native.Bucket, resolve: Resolver[bytes, Value] | None) -> Self:
        view = super()._view(bucket, resolve)
        view._is_view = True
        return view

    @operation
    async def close(self) -> None:
        """Closes the connections, unless `bucket` or `using` made this client. A later operation opens new ones."""
        if not self._is_view:
            await self._mode.run(self._bucket.close())

    @operation
    async def create_bucket(
        self,
        name: str,
        *,
        level: Level | None = None,
        replicas: int | None = None,
        feed: Time | None = None,
        secret: str | None = None,
    ) -> None:
        """Creates a bucket, which can be used at once.

        `level` is the bucket's default level. `feed` turns on the change feed, and says how long it keeps changes.
        The call also succeeds if the bucket exists with these settings. With other settings it raises `NotApplied`.

        With TLS the user needs the right `admin:NAME`. Without TLS, pass the cluster's `secret` if it has one.
        """
        await self._mode.run(self._bucket.create(name, level, replicas, feed, secret))

    @operation
    async def enable_feed(self, name: str, keep: Time, *, secret: str | None = None) -> None:
        """Turns on the change feed of a bucket, which keeps changes for `keep`. See `create_bucket` for the right."""
        await self._mode.run(self._bucket.enable_feed(name, keep, secret))

    @operation
    async def append(
        self,
        key: Key,
        tail: Value,
        *,
        ttl: Time | None = None,
        op_id: str | None = None,
        idempotency_key: str | None = None,
    ) -> int:
        """Appends to a value, and returns its length. Linearizable. `ttl` works as in `incr`."""
        return await self._mode.run(self._bucket.append(key, tail, ttl, (op_id, idempotency_key)))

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
        return Commit(self._mode, self._bucket, self._codec, self._bucket.name, [])

    def hash(self, key: Key, *, level: Level | None = None) -> Hash[Mode]:
        """The hash under a key. With a `level` below `linearizable`, its changes merge."""
        return Hash(self._mode, self._at(level), key)

    def set(self, key: Key, *, level: Level | None = None) -> Set[Mode]:
        """The set under a key. With a `level` below `linearizable`, its changes merge."""
        return Set(self._mode, self._at(level), key)

    def sorted_set(self, key: Key, *, level: Level | None = None) -> SortedSet[Mode]:
        """The sorted set under a key. With a `level` below `linearizable`, its changes merge."""
        return SortedSet(self._mode, self._at(level), key)

    def list(self, key: Key, *, level: Level | None = None) -> List[Mode]:
        """The list under a key. With a `level` below `linearizable`, its changes merge."""
        return List(self._mode, self._at(level), key)

    def log(self, key: Key, *, level: Level | None = None) -> Log[Mode]:
        """The log under a key. `level` is for reading its end; a push is always linearizable."""
        return Log(self._mode, self._at(level), key)


class Client(_Client[Blocking]):
    """A client whose operations block. Threads may share it, and a forked child may go on using it."""

    _mode = Blocking

    def __enter__(self) -> Self:
        self._bucket.connect().wait()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def json(self) -> "JsonClient[Any]":
        """A view with JSON values. Name their type where you keep it: `carts: JsonClient[Cart] = kv.json()`."""
        return JsonClient(self._seeds, self._bucket, self._codec.as_json())

    def transaction(self, decide: Callable[[Transaction], T]) -> T:
        """Runs `decide`, commits its writes if nothing that it has read has changed, and returns its result.

        Otherwise `decide` runs again, so it should have no other effects. If it raises, nothing is written.
        """
        return block(_transactions.run(Transaction, self._bucket, self._codec, decide))


@awaited
class AsyncClient(_Client[Async]):
    """A client for asyncio. It has the methods of `Client`; await those that ask the cluster."""

    _mode = Async

    async def __aenter__(self) -> Self:
        await Async.run(self._bucket.connect())
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def json(self) -> "AsyncJsonClient[Any]":
        """As `Client.json`."""
        return AsyncJsonClient(self._seeds, self._bucket, self._codec.as_json())

    @needs_await
    async def transaction(self, decide: Callable[[AsyncTransaction], Awaitable[T]]) -> T:
        """As `Client.transaction`, with an async function."""
        return await _transactions.run(AsyncTransaction, self._bucket, self._codec, decide)


class _JsonClient(Values[Mode, Json, Json]):
    def commit(self) -> JsonCommit[Mode, Json]:
        """Begins a transaction that is sent in one request."""
        return JsonCommit(self._mode, self._bucket, self._codec, self._bucket.name, [])


class JsonClient(_JsonClient[Blocking, Json]):
    """What `Client.json` returns: it takes what `json.dumps` takes, and returns what `json.loads` returns.

    Values are stored as compact UTF-8 JSON, with the content type `application/json`. Reading a value that is no JSON
    raises `NotApplied`. The type parameter is for type checkers only. An expected value is compared as text.
    """

    _mode = Blocking

    def transaction(self, decide: Callable[[JsonTransaction[Json]], T]) -> T:
        """As `Client.transaction`, with JSON values."""
        return block(_transactions.run(JsonTransaction, self._bucket, self._codec, decide))


@awaited
class AsyncJsonClient(_JsonClient[Async, Json]):
    """What `AsyncClient.json` returns: a `JsonClient` for asyncio."""

    _mode = Async

    @needs_await
    async def transaction(self, decide: Callable[[AsyncJsonTransaction[Json]], Awaitable[T]]) -> T:
        """As `AsyncClient.transaction`, with JSON values."""
        return await _transactions.run(AsyncJsonTransaction, self._bucket, self._codec, decide)
