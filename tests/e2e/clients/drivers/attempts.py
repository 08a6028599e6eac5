"""The operation `attempts` of the Python driver: operations with options, as test_options.py describes them."""

import asyncio
import collections
from typing import Any

import quorate

Json = dict[str, Any]
sessions: dict[str, quorate.Session] = collections.defaultdict(quorate.Session)


async def answers(client: quorate.AsyncClient, attempts: list[Json]) -> list[Json]:
    return await asyncio.gather(*(answer(client, **it) for it in attempts))


async def answer(client: quorate.AsyncClient, wait_ms: int, bucket: str, handle: Json, call: Json, **it: Any) -> Json:
    try:
        kv = client.bucket(bucket).using(via=it.get("via"), **arguments(handle))
        running = run(kv, it["operation"], it["key"], it["token"], arguments(call))
        return {"ok": await asyncio.wait_for(running, wait_ms / 1000)}
    except TimeoutError:
        return {"error": "silent"}
    except quorate.BatchError as error:
        return failure(error.results[0])
    except (quorate.Error, TypeError, ValueError) as error:
        return failure(error)


def failure(error: Exception) -> Json:
    may_pass = isinstance(error, quorate.OutcomeUnknown) or getattr(error, "retryable", False)
    kind = "fenced" if isinstance(error, quorate.Fenced) else "unavailable" if may_pass else "refused"
    return {"error": kind, "message": str(error)}


def arguments(options: Json) -> Json:
    convert = {"session": sessions.__getitem__, "fence": quorate.Token}
    convert |= dict.fromkeys(["ttl_ms", "timeout_ms"], lambda ms: ms / 1000)
    return {name.removesuffix("_ms"): convert.get(name, str)(it) for name, it in options.items()}


async def run(kv: quorate.AsyncClient, operation: str, key: str, token: str, options: Json) -> object:
    match operation:
        case "get":
            return (await kv.read(key, **options)).values
        case "put":
            await kv.put(key, "6", **options)
        case "delete":
            await kv.delete(key, **options)
        case "cas":
            return (await kv.cas(key, "6", expect=quorate.Token(token), **options)).applied
        case "incr" | "persist" | "count":
            return await getattr(kv, operation)(key, **options)
        case "append" | "set_if_greater":
            return await getattr(kv, operation)(key, 6, **options)
        case "expire":
            return await kv.expire(key, **{"ttl": 3600, **options})
        case "update":
            return await kv.update(key, lambda it: int(it) + 1, **options)
        case "read_many":
            return (await kv.read_many([key], **options))[0].values
        case "put_many":
            await kv.put_many({key: "6"}, **options)
        case "scan":
            return [value async for read in kv.scan(key, **options) for value in read.values]
        case "watch":
            return await first_watched(kv, key, options)
        case "feed":
            async for page in kv.feed(prefix=key, **options):
                if reads := [event.read for event in page.events if event.kind == "key"]:
                    return reads[0].values
        case "list.range" | "list.push" | "log.push":
            kind, name = operation.split(".")
            level = {"level": options.pop("level")} if "level" in options else {}
            return await getattr(getattr(kv, kind)(key, **level), name)(*["6"] * (name == "push"), **options)
        case "lock":
            async with kv.lock(key, **options):
                return 1000 * (await kv.read(key, level="linearizable")).ttl
        case "commit":
            await kv.commit().incr(key, ttl=options.pop("ttl", None)).send(**options)
        case "transaction":
            ttl, name = options.pop("ttl", None), options.pop("idempotency_key", None)

            async def decide(transaction: quorate.AsyncTransaction) -> None:
                if name is None or await transaction.claim(name):
                    transaction.put(key, int(await transaction.get(key)) + 1, ttl=ttl)

            await kv.transaction(decide, **options)
    return None


async def first_watched(kv: quorate.AsyncClient, key: str, options: Json) -> list[bytes]:
    def stop() -> None:
        raise LookupError

    try:
        return (await anext(kv.watch(key, on_up_to_date=stop, **options))).values
    except LookupError:
        return []
