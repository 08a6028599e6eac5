"""The client of Quorate, a replicated key-value store with a consistency level on every request.

    with quorate.Client("127.0.0.1:7400,127.0.0.1:7401") as kv:
        kv.put("cart:7", "milk", level="quorum")
        print(kv.get("cart:7"))

`AsyncClient` has the same methods for asyncio. `quorate.testing` starts a cluster for tests.
"""

from importlib.metadata import version as _version

from ._client import AsyncClient, AsyncJsonClient, Client, JsonClient
from ._collections import Hash, List, Log, Set, SortedSet
from ._iterators import Items
from ._levels import Level, as_level
from ._locks import Lock
from ._modes import Async, Blocking
from ._native import Lease, Session, Token, Written
from ._results import Cas, Committed, FeedEvent, FeedPage, Read
from ._transactions import AsyncJsonTransaction, AsyncTransaction, Commit, JsonCommit, JsonTransaction, Transaction
from .errors import (
    BatchError,
    Conflict,
    ConnectError,
    Denied,
    Error,
    Fenced,
    LockLost,
    LockTaken,
    NotApplied,
    OutcomeUnknown,
    Siblings,
)

__version__: str = _version("quorate")
__all__ = [
    "Async", "AsyncClient", "AsyncJsonClient", "AsyncJsonTransaction", "AsyncTransaction", "BatchError", "Blocking",
    "Cas", "Client", "Commit", "Committed", "Conflict", "ConnectError", "Denied", "Error", "FeedEvent", "FeedPage",
    "Fenced", "Hash", "Items", "JsonClient", "JsonCommit", "JsonTransaction", "Lease", "Level", "List", "Lock",
    "LockLost", "LockTaken", "Log", "NotApplied", "OutcomeUnknown", "Read", "Session", "Set", "Siblings", "SortedSet",
    "Token", "Transaction", "Written", "as_level",
]
