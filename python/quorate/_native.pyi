"""The types of the module that python/src/ implements."""

from collections.abc import Mapping, Sequence
from typing import Any, Generic, Literal, Self, TypeAlias, TypeVar, final

from ._modes import Key, Time, Value
from .errors import Error

_T = TypeVar("_T")
_Range: TypeAlias = tuple[Key, Key | None, Key | None, bool, int | None]

@final
class Token:
    """The version of a key. Tokens of one key compare: the later one is greater."""
    def __new__(cls, text: str) -> Self: ...
    def __lt__(self, other: Token, /) -> bool: ...
    def __le__(self, other: Token, /) -> bool: ...
    def __gt__(self, other: Token, /) -> bool: ...
    def __ge__(self, other: Token, /) -> bool: ...

@final
class Session:
    """What a program has seen of each key. `Session(str(session))` goes on with it, also in another process."""
    def __new__(cls, text: str | None = None) -> Self: ...
    def _bind(self, publisher: object) -> None: ...
    def publish(self, level: Literal["all", "each_quorum"] = "all") -> Any:
        """A causal barrier: whoever reads a later write then sees all that this session has written or read.

        `each_quorum` is enough for readers at `local_quorum`. With an `AsyncClient`, await it.
        """

@final
class FeedPage:
    """Some events of a change feed, and the cursor behind them."""
    @property
    def events(self) -> list[FeedEvent]:
        """There may be none, and the cursor still moves."""
    @property
    def cursor(self) -> str:
        """Save it after the effects of the events."""
    @property
    def up_to_date(self) -> bool:
        """There is no further change for now."""

@final
class FeedEvent:
    """One event of a change feed."""
    @property
    def kind(self) -> Literal["key", "reset", "listed", "too_large"]:
        """All keys of the partition follow `reset`. At `listed`, drop those that did not."""
    @property
    def partition(self) -> int:
        """The partition that it is about."""
    @property
    def key(self) -> bytes | None:
        """The key, of the kinds `key` and `too_large`. No read can return the siblings of the latter."""
    @property
    def read(self) -> Read:
        """Of the kind `key`: what the key holds now. It has no values if it was deleted."""

@final
class Read:
    """What a read found."""
    @property
    def key(self) -> bytes:
        """The key that was read."""
    @property
    def kind(self) -> Literal["value", "hash", "set", "sorted_set", "list"]:
        """For a collection, `value` and `values` raise `NotApplied`."""
    @property
    def values(self) -> list[bytes]:
        """The oldest first. Empty if the key is absent; several after concurrent writes."""
    @property
    def value(self) -> bytes | None:
        """The only value. Raises `Siblings` if there are several."""
    @property
    def context(self) -> str:
        """For the write that replaces these values."""
    @property
    def token(self) -> Token:
        """For `cas`. Raises `ValueError` below `linearizable`."""
    @property
    def behind(self) -> float | None:
        """At `within:T`, if one replica has answered alone: by how many seconds it can be behind."""
    @property
    def ttl(self) -> float | None:
        """Seconds until the value expires, if it does."""
    @property
    def level(self) -> str:
        """The level that was reached."""

@final
class Written:
    """The result of a write."""
    @property
    def context(self) -> str:
        """For the write that replaces this one."""
    @property
    def token(self) -> Token:
        """The new version. Raises `ValueError` below `linearizable`."""
    @property
    def level(self) -> str:
        """The level that was reached."""

@final
class Committed:
    """What a transaction has done and found. A key without such an answer raises `KeyError`."""
    def bucket(self, name: str) -> Committed:
        """The answers for the keys of another bucket."""
    def token(self, key: Key) -> Token:
        """The version of a key right after it."""
    def number(self, key: Key) -> int:
        """The sum of `incr`, the length after `append`, or the position of `push`."""
    def values(self, key: Key) -> list[bytes]:
        """What `get` found."""

@final
class Lease:
    """A lock that was taken."""
    @property
    def token(self) -> Token:
        """The fencing token: greater than that of each earlier holder."""
    @property
    def left(self) -> float:
        """Seconds for which the lock is surely held. 0 once it is lost or released."""
    def _release(self) -> Call[bool]: ...

@final
class Call(Generic[_T]):
    def wait(self) -> _T: ...
    def start(self, completions: Completions, number: int) -> None: ...
    def result(self) -> _T: ...
    def cancel(self) -> None: ...

@final
class Completions:
    def fileno(self) -> int: ...
    def take(self) -> list[int]: ...

@final
class Stream(Generic[_T]):
    def fill(self) -> Call[bool]: ...
    def take(self) -> _T | None: ...
    def close(self) -> None: ...

@final
class Change:
    @staticmethod
    def check(key: Key, expect: Token | Value | None) -> Change: ...
    @staticmethod
    def get(key: Key) -> Change: ...
    @staticmethod
    def put(key: Key, value: Value, ttl: Time | None) -> Change: ...
    @staticmethod
    def delete(key: Key) -> Change: ...
    @staticmethod
    def incr(key: Key, by: int) -> Change: ...
    @staticmethod
    def append(key: Key, tail: Value) -> Change: ...
    @staticmethod
    def push(log: Key, entry: Value) -> Change: ...

@final
class Transaction:
    def get(self, bucket: str, key: Key) -> Call[bytes | None]: ...
    def read(self, bucket: str, key: Key) -> Call[Read]: ...
    def collection(self, bucket: str, key: Key, name: str, arguments: tuple[object, ...]) -> Call[Any]: ...
    def change(self, bucket: str, change: Change) -> None: ...
    def end(self, commits: bool) -> Call[Transaction | None]: ...

@final
class Bucket:
    def __new__(cls, settings: Mapping[str, object], timeout: Time) -> Self: ...
    @property
    def name(self) -> str: ...
    @property
    def timeout(self) -> float: ...
    def using(
        self,
        level: str | None = None,
        timeout: Time | None = None,
        session: Session | None = None,
        fence: Token | None = None,
        via: str | None = None,
        name: str | None = None,
    ) -> Bucket: ...
    def traced(self, parent: str) -> Bucket: ...
    def connect(self) -> Call[object]: ...
    def close(self) -> Call[object]: ...
    def read(self, key: Key) -> Call[Read]: ...
    def put(self, key: Key, value: Value, context: str | None, ttl: Time | None, op: str | None) -> Call[Written]: ...
    def delete(self, key: Key, context: str | None, op: str | None) -> Call[Written]: ...
    def read_many(self, keys: Sequence[Key]) -> Call[list[Read | Error]]: ...
    def put_many(self, pairs: Sequence[tuple[object, object]]) -> Call[list[Written | Error]]: ...
    def cas(
        self, key: Key, value: Value | None, expect: Token | Value | None, ttl: Time | None, op: str | None
    ) -> Call[tuple[bool, Token, list[bytes] | None]]: ...
    def incr(self, key: Key, by: int, op: str | None) -> Call[int]: ...
    def append(self, key: Key, tail: Value, op: str | None) -> Call[int]: ...
    def set_if_greater(self, key: Key, number: int, op: str | None) -> Call[int]: ...
    def expire(self, key: Key, ttl: Time, op: str | None) -> Call[bool]: ...
    def persist(self, key: Key, op: str | None) -> Call[bool]: ...
    def settle(self, key: Key, op: str) -> Call[bool]: ...
    def collection(self, key: Key, name: str, arguments: tuple[object, ...]) -> Call[Any]: ...
    def scan(self, range: _Range) -> Call[Stream[Read]]: ...
    def keys(self, range: _Range) -> Call[Stream[bytes]]: ...
    def count(self, range: _Range) -> Call[int]: ...
    def watch(self, key: Key, is_prefix: bool, resume: Session | None, report_outages: bool) -> Call[Stream[Any]]: ...
    def feed(
        self, prefix: Key, cursor: str | None, share: str, skip_existing: bool, report_outages: bool
    ) -> Call[Stream[FeedPage]]: ...
    def publish(self, session: Session, barrier: str) -> Call[None]: ...
    def follow(self, log: Key, start: int, report_outages: bool) -> Call[Stream[tuple[int, bytes]]]: ...
    def lock(
        self, name: Key, ttl: Time, wait: Time | None, holder: Value | None, permits: int | None
    ) -> Call[Lease]: ...
    def begin(self) -> Call[Transaction]: ...
    def commit(self, changes: list[tuple[str, Change]], id: str | None) -> Call[Committed]: ...
    def settle_commit(self, changes: list[tuple[str, Change]], id: str) -> Call[bool]: ...

def encoded(value: Value) -> bytes: ...
