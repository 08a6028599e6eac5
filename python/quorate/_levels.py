"""The names of the consistency levels, for type checkers."""

from typing import Literal, NewType, TypeAlias

from . import _native

CheckedLevel = NewType("CheckedLevel", str)

Level: TypeAlias = (
    Literal["any", "one", "local_quorum", "quorum", "each_quorum", "all", "linearizable"]
    | Literal["r1w1", "r1w2", "r1w3", "r2w1", "r2w2", "r2w3", "r3w1", "r3w2", "r3w3"]
    | Literal["within:1s", "within:2s", "within:5s", "within:10s", "within:30s", "within:1m"]
    | CheckedLevel
)


def as_level(text: str) -> Level:
    """Checks the spelling of a level that `Level` does not list, such as `"within:3s"` or a text from a setting.

    Raises `ValueError` if the text names no level.
    """
    _native.check_level(text)
    return CheckedLevel(text)
