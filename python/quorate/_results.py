"""Results that hold values. Each decodes values and resolves siblings with the settings of the client that asked."""

from dataclasses import dataclass
from typing import Generic, Literal, NoReturn, Self, cast, final

from . import _native
from ._codec import Codec
from ._levels import Level
from ._modes import Key, Out
from ._native import Token
from .errors import Siblings


@dataclass(frozen=True)
class Cas(Generic[Out]):
    """The result of a compare-and-set. It is true if the value was set."""

    applied: bool
    token: Token
    """The new version, or the one that was found."""
    found: list[Out] | None
    """After a conflict, the values that were there. A retry may not know them."""

    def __bool__(self) -> bool:
        return self.applied


@final
class Read(Generic[Out]):
    """What a read found."""

    __slots__ = ("_codec", "_native", "_value")
    _value: Out | None

    def __init__(self, native: _native.Read, codec: Codec) -> None:
        self._native, self._codec = native, codec

    def __repr__(self) -> str:
        return repr(self._native)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a Read cannot be pickled or copied: pass on its `values` and its `context`")

    @property
    def key(self) -> bytes:
        """The key that was read."""
        return self._native.key

    @property
    def kind(self) -> Literal["value", "hash", "set", "sorted_set", "list"]:
        """For a collection, `value` and `values` raise `NotApplied`."""
        return self._native.kind

    @property
    def values(self) -> list[Out]:
        """All values, the oldest first. Empty if the key is absent; several after concurrent writes."""
        return self._codec.decode_all(self._native.key, self._native.values)

    @property
    def value(self) -> Out | None:
        """The one value, or `None`. Several values go to the client's resolver; without one they raise `Siblings`."""
        if not hasattr(self, "_value"):
            self._value = self._codec.single(self._native)
        return self._value

    @property
    def context(self) -> str:
        """For the write that replaces these values."""
        return self._native.context

    @property
    def token(self) -> Token:
        """For `cas`. Raises `ValueError` below `linearizable`."""
        return self._native.token

    @property
    def behind(self) -> float | None:
        """At `within:T`, if one replica has answered alone: by how many seconds it can be behind."""
        return self._native.behind

    @property
    def ttl(self) -> float | None:
        """Seconds until the value expires, if it does."""
        return self._native.ttl

    @property
    def level(self) -> Level:
        """The level that was reached."""
        return self._native.level


@final
class FeedEvent(Generic[Out]):
    """One event of a change feed."""

    def __init__(self, native: _native.FeedEvent, codec: Codec) -> None:
        self._native, self._codec = native, codec

    def __repr__(self) -> str:
        return repr(self._native)

    @property
    def kind(self) -> Literal["key", "reset", "listed", "too_large"]:
        """All keys of the partition follow `reset`. At `listed`, drop those that did not."""
        return self._native.kind

    @property
    def partition(self) -> int:
        """The partition that the event is about."""
        return self._native.partition

    @property
    def key(self) -> bytes | None:
        """The key, of the kinds `key` and `too_large`. No read can return the siblings of the latter."""
        return self._native.key

    @property
    def read(self) -> Read[Out]:
        """Of the kind `key`: what the key holds now. The read has no values if the key was deleted."""
        return Read(self._native.read, self._codec)


@final
class FeedPage(Generic[Out]):
    """Some events of a change feed, and the cursor behind them."""

    def __init__(self, native: _native.FeedPage, codec: Codec) -> None:
        self._native, self._codec = native, codec

    def __repr__(self) -> str:
        return repr(self._native)

    @property
    def events(self) -> list[FeedEvent[Out]]:
        """There may be none, and the cursor still moves."""
        return [FeedEvent(event, self._codec) for event in self._native.events]

    @property
    def cursor(self) -> str:
        """Save the cursor after the effects of the events."""
        return self._native.cursor

    @property
    def up_to_date(self) -> bool:
        """You now have every write that was acknowledged at `quorum` or above before this page was asked for."""
        return self._native.up_to_date

    @property
    def behind(self) -> float | None:
        """The same holds for a moment that lies so many seconds before. None until that is known."""
        return self._native.behind


@final
class Committed(Generic[Out]):
    """What a transaction has done and found. A key without such an answer raises `KeyError`."""

    def __init__(self, native: _native.Committed, codec: Codec) -> None:
        self._native, self._codec = native, codec

    @property
    def repeated(self) -> bool:
        """An earlier transaction had the same idempotency key. This one has changed nothing, and has no answers."""
        return self._native.repeated

    def bucket(self, name: str) -> Self:
        """The answers for the keys of another bucket."""
        return type(self)(self._native.bucket(name), self._codec)

    def token(self, key: Key) -> Token:
        """The version of a key right after the transaction."""
        return self._native.token(key)

    def number(self, key: Key) -> int:
        """The sum of `incr`, the length after `append`, or the position of `push`."""
        return self._native.number(key)

    def values(self, key: Key) -> list[Out]:
        """All values that `get` found, the oldest first."""
        return self._codec.decode_all(key, self._native.values(key))

    def value(self, key: Key) -> Out | None:
        """The one value that `get` found, as `Read.value` gives it. `Siblings` has no `context` here."""
        values = self._native.values(key)
        if len(values) > 1 and self._codec.merge:
            values = [self._codec.merge(key, values)]
        if len(values) > 1:
            error = Siblings(f"{key!r} has {len(values)} siblings; give the client a resolver, or use `values`")
            error.values, error.context = values, ""
            raise error
        return cast("Out | None", self._codec.decode(key, values[0] if values else None))
