"""How a client turns values into bytes, and the siblings of a key into one value.

A resolver runs here, in the caller's thread or task. The Rust runtime never calls Python.
"""

import json
import re
import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace
from decimal import Decimal
from typing import Any, ClassVar, Literal, Self, TypeAlias

from . import _native
from ._modes import In, Key, Out, Value
from .errors import NotApplied

Merge: TypeAlias = Callable[[list[Out]], In]
Resolver: TypeAlias = Literal["newest"] | Merge[Out, In]

# A float holds any number of 15 digits, unless its exponent is extreme.
_MAY_ROUND = re.compile(r"[\d.]{17}|\d[eE][-+]?\d{3}")
_MARK = secrets.token_hex(16)


class _Digits(float):
    """A number of JSON that a float cannot hold. It counts as the nearest float, and is written back as it was read."""

    exists: ClassVar[bool] = False
    text: str


def _number(text: str) -> float:
    if Decimal(repr(nearest := float(text))) == Decimal(text):
        return nearest
    number = _Digits(text)
    number.text, _Digits.exists = text, True
    return number


def _marked(value: Any) -> Any:
    """Puts a marked text in place of each `_Digits`, because `json` cannot be told how to write a float."""
    if isinstance(value, dict):
        return {name: _marked(part) for name, part in value.items()}
    if isinstance(value, list | tuple):
        return [_marked(part) for part in value]
    return _MARK + value.text if isinstance(value, _Digits) else value


@dataclass(frozen=True)
class Codec:
    is_json: bool = False
    merge: Callable[[Key, list[bytes]], bytes] | None = None
    """Works on stored bytes, so that a JSON view can inherit the resolver of a plain client."""

    def as_json(self) -> Self:
        return replace(self, is_json=True)

    def resolving(self, resolve: Resolver[Any, Any] | None) -> Self:
        """The same codec with another resolver. `None` keeps the present one."""
        if resolve is None:
            return self
        if resolve == "newest":
            return replace(self, merge=lambda _, values: values[-1])
        if not callable(resolve):
            wrong = ValueError if isinstance(resolve, str) else TypeError
            raise wrong(f'{resolve!r} is no resolver: pass "newest", or a function that merges a list of values')

        def merge(key: Key, values: list[bytes]) -> bytes:
            decoded = self.decode_all(key, values)
            has_null = None in decoded
            merged = resolve(decoded)
            # As JSON's `null`, the result of a forgotten `return` would let `update` drop all siblings.
            if merged is None and not has_null:
                raise TypeError(f"the resolver has returned None for {key!r}: return the merged value")
            return _native.encoded(self.encode(merged))

        return replace(self, merge=merge)

    def encode(self, value: Any) -> Value:
        if self.is_json:
            marked = _marked(value) if _Digits.exists else value
            text = json.dumps(marked, separators=(",", ":"), ensure_ascii=False, allow_nan=False)
            return re.sub(f'"{_MARK}([^"]*)"', r"\1", text) if _Digits.exists else text
        plain: Value = value  # The native module checks the type.
        return plain

    def encode_expected(self, expect: Any) -> _native.Token | Value | None:
        return expect if expect is None or isinstance(expect, _native.Token) else self.encode(expect)

    def resolves_to(self, key: Key, values: list[bytes], expected: _native.Token | Value | None) -> bool:
        """Whether `values` are siblings, and the resolver makes the expected value of them."""
        if self.merge is None or len(values) <= 1 or expected is None or isinstance(expected, _native.Token):
            return False
        return self.merge(key, values) == _native.encoded(expected)

    def decode(self, key: Key, stored: bytes | None) -> Any:
        if stored is None or not self.is_json:
            return stored
        try:
            text = stored.decode()
            return json.loads(text, parse_float=_number if _MAY_ROUND.search(text) else None)
        except (ValueError, ArithmeticError) as cause:
            raise NotApplied(f"the value of {key!r} is no JSON: {cause}. not applied") from cause

    def decode_all(self, key: Key, values: list[bytes]) -> list[Any]:
        return [self.decode(key, value) for value in values] if self.is_json else values

    def single(self, read: _native.Read) -> Any:
        """The one value of a key. Raises `Siblings` if there are several and no resolver."""
        if self.merge and len(values := read.values) > 1:
            return self.decode(read.key, self.merge(read.key, values))
        return self.decode(read.key, read.value) if self.is_json else read.value
