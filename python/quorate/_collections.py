"""Hashes, sets, sorted sets, lists and logs. An absent key is an empty one.

A change is linearizable, so its answer is exact and an unknown outcome can be settled. A change merges instead if the
program has named a lower level, or the bucket's default level is weak or local. Its answer is then what one node knew.
The changes that say "Always linearizable" never merge.
"""

import math
from collections.abc import Mapping
from typing import Any, ClassVar, Protocol, cast

from . import _native
from ._iterators import Items
from ._modes import Handle, Key, Mode, Value, operation


class Keys(Protocol):
    """A bucket, or one within a transaction."""

    def collection(
        self, key: Key, name: str, arguments: tuple[object, ...], idempotency_key: str | None
    ) -> _native.Call[Any]: ...


class _Typed(Handle[Mode]):
    _kind: ClassVar[str]

    def __init__(self, mode: type[Mode], bucket: Keys, key: Key) -> None:
        self._mode, self._bucket, self._key = mode, bucket, key

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._key!r})"

    async def _run(self, name: str, *arguments: object, once: str | None = None) -> Any:
        return await self._mode.run(self._bucket.collection(self._key, f"{self._kind}.{name}", arguments, once))


class _Collection(_Typed[Mode]):
    @operation
    async def len(self) -> int:
        """The number of entries."""
        return int(await self._run("len"))

    def _scan(self) -> Items[Mode, Any]:
        return Items(self._mode, lambda: self._bucket.collection(self._key, f"{self._kind}.stream", (), None))


class Hash(_Collection[Mode]):
    """Fields with values.

    A change is linearizable and its answer exact, unless the program names a lower level or the bucket's default level
    is weak or local. Then changes merge, and answer what one node knew: of two values of a field, the newer is shown.
    """

    _kind = "hash"

    @operation
    async def set(self, field: Value, value: Value, *, idempotency_key: str | None = None) -> bool:
        """Returns whether the field is new. Of concurrent callers only one hears "new", unless the change merges."""
        return bool(await self._run("set_many", [(field, value)], once=idempotency_key))

    @operation
    async def set_many(
        self, fields: Mapping[str, Value] | Mapping[bytes, Value], *, idempotency_key: str | None = None
    ) -> int:
        """Sets all in one operation. Returns how many are new."""
        return int(await self._run("set_many", list(fields.items()), once=idempotency_key))

    @operation
    async def set_if_absent(self, field: Value, value: Value, *, idempotency_key: str | None = None) -> bool:
        """Returns whether it was set. Always linearizable."""
        return bool(await self._run("set_if_absent", field, value, once=idempotency_key))

    @operation
    async def incr(self, field: Value, by: int = 1, *, idempotency_key: str | None = None) -> int:
        """Adds to the number in a field, and returns the sum."""
        return int(await self._run("incr", field, by, once=idempotency_key))

    @operation
    async def remove(self, field: Value, *, idempotency_key: str | None = None) -> bool:
        """Returns whether the field was there."""
        return bool(await self._run("remove", field, once=idempotency_key))

    @operation
    async def get(self, field: Value) -> bytes | None:
        """The value of a field."""
        return cast(bytes | None, await self._run("get", field))

    @operation
    async def all(self) -> dict[bytes, bytes]:
        """All fields with their values."""
        return dict(await self._run("all"))

    def scan(self) -> Items[Mode, tuple[bytes, bytes]]:
        """The fields in their order, with their values. It is no snapshot: one that is there all along comes once."""
        return self._scan()


class Set(_Collection[Mode]):
    """Members without an order.

    A change is linearizable and its answer exact, unless the program names a lower level or the bucket's default level
    is weak or local. Then changes merge, and answer what one node knew: two callers of `add` may both hear "new", and
    an add wins over a concurrent removal.
    """

    _kind = "set"

    @operation
    async def add(self, member: Value, *more: Value, idempotency_key: str | None = None) -> int:
        """Returns how many are new. Of concurrent callers only one hears "new", unless the change merges."""
        return int(await self._run("add", [member, *more], once=idempotency_key))

    @operation
    async def remove(self, member: Value, *, idempotency_key: str | None = None) -> bool:
        """Returns whether the member was there."""
        return bool(await self._run("remove", member, once=idempotency_key))

    @operation
    async def pop(self, *, idempotency_key: str | None = None) -> bytes | None:
        """Takes out any member. Always linearizable."""
        return cast(bytes | None, await self._run("pop", once=idempotency_key))

    @operation
    async def contains(self, member: Value) -> bool:
        """Whether it has the member."""
        return bool(await self._run("contains", member))

    @operation
    async def members(self) -> set[bytes]:
        """All members."""
        return set(await self._run("members"))

    def scan(self) -> Items[Mode, bytes]:
        """The members in their order. It is no snapshot: one that is there all along comes once."""
        return self._scan()


class SortedSet(_Collection[Mode]):
    """Members in the order of their scores, the lowest first.

    A change is linearizable and its answer exact, unless the program names a lower level or the bucket's default level
    is weak or local. Then changes merge, and answer what one node knew: two callers of `add` may both hear "new".
    """

    _kind = "sorted_set"

    @operation
    async def add(self, member: Value, score: float, *, idempotency_key: str | None = None) -> bool:
        """Sets the score. Returns whether the member is new."""
        return bool(await self._run("add_many", [(member, score)], once=idempotency_key))

    @operation
    async def add_many(
        self, scores: Mapping[str, float] | Mapping[bytes, float], *, idempotency_key: str | None = None
    ) -> int:
        """Sets all in one operation. Returns how many are new."""
        return int(await self._run("add_many", list(scores.items()), once=idempotency_key))

    @operation
    async def incr(self, member: Value, by: float = 1, *, idempotency_key: str | None = None) -> float:
        """Adds to a score, and returns the sum."""
        return float(await self._run("incr", member, by, once=idempotency_key))

    @operation
    async def remove(self, member: Value, *, idempotency_key: str | None = None) -> bool:
        """Returns whether the member was there."""
        return bool(await self._run("remove", member, once=idempotency_key))

    @operation
    async def pop(self, *, highest: bool = False, idempotency_key: str | None = None) -> tuple[bytes, float] | None:
        """Takes out the member with the lowest score, or the highest. Always linearizable."""
        return cast(tuple[bytes, float] | None, await self._run("pop", not highest, once=idempotency_key))

    @operation
    async def score(self, member: Value) -> float | None:
        """The score of a member."""
        return cast(float | None, await self._run("score", member))

    @operation
    async def range(self, first: int = 0, last: int = -1) -> list[tuple[bytes, float]]:
        """The members of these ranks, both included, with their scores. The last has the rank -1."""
        return list(await self._run("range", first, last))

    @operation
    async def rank(self, member: Value, *, highest: bool = False) -> int | None:
        """The rank of a member. The lowest score has 0, or the highest."""
        return cast(int | None, await self._run("rank", member, not highest))

    @operation
    async def range_by_score(
        self, low: float = -math.inf, high: float = math.inf, *, limit: int | None = None, highest: bool = False
    ) -> list[tuple[bytes, float]]:
        """The members with these scores, both included. The lowest comes first, or the highest."""
        return list(await self._run("range_by_score", low, high, limit, not highest))

    def scan(self) -> Items[Mode, tuple[bytes, float]]:
        """The members by name, with their scores. It is no snapshot: one that is there all along comes once."""
        return self._scan()


class List(_Collection[Mode]):
    """Values in an order. For a queue, use `push(job)` and `pop(front=True)`.

    A change is linearizable and its answer exact, unless the program names a lower level or the bucket's default level
    is weak or local. Then changes merge, and answer what one node knew: an unknown push may then stay unknown.
    """

    _kind = "list"

    @operation
    async def push(self, value: Value, *more: Value, front: bool = False, idempotency_key: str | None = None) -> int:
        """Adds values at the back, or the front, one after the other. Returns the new length."""
        return int(await self._run("push", [value, *more], front, once=idempotency_key))

    @operation
    async def pop(self, *, front: bool = False, idempotency_key: str | None = None) -> bytes | None:
        """Takes out the value at the back, or the front. Always linearizable."""
        return cast(bytes | None, await self._run("pop", front, once=idempotency_key))

    @operation
    async def set(self, index: int, value: Value, *, idempotency_key: str | None = None) -> None:
        """Replaces the value at an index. Always linearizable."""
        await self._run("set", index, value, once=idempotency_key)

    @operation
    async def trim(self, first: int, last: int, *, idempotency_key: str | None = None) -> None:
        """Keeps only what `range` would return."""
        await self._run("trim", first, last, once=idempotency_key)

    @operation
    async def range(self, first: int = 0, last: int = -1) -> list[bytes]:
        """The values at these indexes, both included. The last has the index -1."""
        return list(await self._run("range", first, last))

    def scan(self) -> Items[Mode, bytes]:
        """The values of one version, first to last. It fails if the node that keeps that version is lost."""
        return self._scan()


class Log(_Typed[Mode]):
    """Entries with positions that have no gaps."""

    _kind = "log"
    _bucket: _native.Bucket

    @operation
    async def push(self, entry: Value, *more: Value, idempotency_key: str | None = None) -> int:
        """Appends entries. Returns the position of the first."""
        return int(await self._run("push", [entry, *more], once=idempotency_key))

    @operation
    async def trim(self, before: int, *, force: bool = False) -> None:
        """Drops the entries before a position. Without `force`, refuses to drop what a consumer has not processed."""
        await self._run("force_trim" if force else "trim", before)

    @operation
    async def read(self, start: int = 0) -> list[tuple[int, bytes]]:
        """Some entries from a position on, with their positions. Empty only at the end of the log."""
        return list(await self._run("read", start))

    def follow(self, start: int = 0, *, report_outages: bool = False) -> Items[Mode, tuple[int, bytes]]:
        """All entries from a position on. At the end of the log it waits for more. See `watch` for outages."""
        return Items(self._mode, lambda: self._bucket.follow(self._key, start, report_outages))
