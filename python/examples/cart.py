"""The cart of docs/manual/first-hour.md: two devices write at the same time, and a reader merges their siblings.

Run it beside `quorate demo`, with QUORATE_CLUSTER set as that says.
"""

import quorate


def union(carts: list[bytes]) -> bytes:
    return b",".join(sorted({item for cart in carts for item in cart.split(b",")}))


def shown(read: quorate.Read) -> str:
    return " | ".join(sorted({value.decode() for value in read.values}))


with quorate.Client() as kv:
    kv.put("cart:kim", "cap", context=kv.read("cart:kim").context)

    seen = kv.read("cart:kim").context  # both devices read this
    kv.put("cart:kim", "cap,poster", context=seen)  # the phone adds a poster
    kv.put("cart:kim", "cap,shirt", context=seen)  # the laptop adds a shirt

    both = kv.read("cart:kim")
    print("siblings:", shown(both))

    kv.put("cart:kim", union(both.values), context=both.context)
    print("merged:", shown(kv.read("cart:kim")))
