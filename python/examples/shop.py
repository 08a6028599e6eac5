"""A shop with accounts, carts, checkout and the newest orders, which stays exact while nodes fail.

Run it beside `quorate demo`, with QUORATE_CLUSTER set as that says: `shop.py [CUSTOMER [ORDERS]]`.
"""

import functools
import sys
import time
from collections.abc import Callable
from typing import TypeVar

import quorate

T = TypeVar("T")
PRICES = {"cap": 12, "poster": 5}


def once(request: Callable[[], object]) -> None:
    """Applies a linearizable request exactly once."""
    while True:
        try:
            request()
            return
        except quorate.OutcomeUnknown as error:
            if until_answered(functools.partial(kv.settle, error)):
                return
        except quorate.NotApplied as error:
            if not error.retryable:
                raise
            time.sleep(0.1)


def until_answered(request: Callable[[], T]) -> T:
    """For a request that does no harm if it is applied twice."""
    while True:
        try:
            return request()
        except quorate.Error as error:
            if not error.retryable and not isinstance(error, quorate.OutcomeUnknown):
                raise
            time.sleep(0.1)


def sign_up(tx: quorate.Transaction) -> None:
    if tx.get(f"email:{customer}@example.com") is None:
        tx.put(f"email:{customer}@example.com", customer)
        tx.hash(f"account:{customer}").set_many({"email": f"{customer}@example.com", "balance": "100000"})


def check_out(tx: quorate.Transaction) -> None:
    cart = {item.decode(): int(count) for item, count in tx.hash(f"cart:{customer}").all().items()}
    total = sum(PRICES[item] * count for item, count in cart.items())
    if tx.hash(f"account:{customer}").incr("balance", -total) < 0:
        raise SystemExit("the balance is too low; nothing was bought")
    for item, count in cart.items():
        tx.incr(f"sold:{item}", count)
    number = int(tx.get("orders") or 0) + 1
    tx.put("orders", number).json().put(f"order:{number:08}", {"customer": customer, "total": total})
    tx.delete(f"cart:{customer}")


customer, orders = (sys.argv[1:] or ["kim"])[0], int((sys.argv[2:] or ["3"])[0])
with quorate.Client() as kv:
    once(lambda: kv.transaction(sign_up))
    for _ in range(orders):
        once(lambda: kv.hash(f"cart:{customer}").incr("cap", 1))
        once(lambda: kv.hash(f"cart:{customer}").incr("poster", 2))
        once(lambda: kv.transaction(check_out))
    for order in until_answered(lambda: list(kv.scan("order:", reverse=True, limit=10))):
        print(order.key.decode(), order.values[0].decode())
