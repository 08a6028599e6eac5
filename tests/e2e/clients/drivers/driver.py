"""The Python driver of the scenarios that all clients share. test_scenarios.py describes its JSON lines."""

import asyncio
import contextlib
import json
import sys
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor

import attempts
import quorate

session, client, watch, last_error = quorate.Session(), None, None, None
loop, async_client = asyncio.Runner(), None


def run(op, timeout_ms, key=None, value=None, level=None, context=None, ttl_ms=None, by=None, resolve=None, **more):
    global client, async_client, watch
    if op == "connect":
        login = {name: more.get(name) for name in ("authority", "user", "password")}
        client = quorate.Client(more["seeds"], connect_timeout=timeout_ms / 1000, **login).__enter__()
        async_client = quorate.AsyncClient(more["seeds"], connect_timeout=timeout_ms / 1000, **login)
        return None
    kv = client.bucket(more.get("bucket", "default")).using(via=more.get("via"))
    kv = kv.using(level=level, timeout=timeout_ms / 1000, session=session if more.get("session") else None)
    kv = kv.using(traceparent=more.get("traceparent"), fence=quorate.Token(more["fence"]) if "fence" in more else None)
    merge = list if more.get("json") else b"".join
    kv = (kv.json() if more.get("json") else kv).using(resolve={"merge": merge}.get(resolve, resolve))
    ttl, feed = ttl_ms and ttl_ms / 1000, more.get("feed_ms") and more["feed_ms"] / 1000
    match op:
        case "attempts":
            return loop.run(attempts.answers(async_client, more["attempts"]))
        case "create_bucket":
            return kv.create_bucket(key, level=level, replicas=more.get("replicas"), feed=feed)
        case "enable_feed":
            return kv.enable_feed(key, feed)
        case "reads":
            return reads(kv, key)
        case "json_writes":
            return json_writes(kv.json(), key, json.loads(value))
        case "get":
            read = kv.read(key)
            token = read.token if read.level == "linearizable" else None
            left = read.ttl and 1000 * read.ttl
            return {"values": read.values, "context": read.context, "token": token, "ttl_ms": left}
        case "put":
            return kv.put(key, value, context=context, ttl=ttl).context
        case "delete":
            return kv.delete(key, context=context).context
        case "get_many":
            return [read.values for read in kv.read_many(more["keys"])]
        case "put_many":
            return [written.context for written in kv.put_many(more["pairs"])]
        case "merge":
            return kv.update(key, bytes, merge=lambda values: b",".join(sorted(set(b",".join(values).split(b",")))))
        case "cas":
            cas = kv.cas(key, value, expect=quorate.Token(more["token"]) if "token" in more else None, ttl=ttl)
            return {"applied": cas.applied, "token": cas.token}
        case "incr":
            return kv.incr(key, by, op_id=more.get("operation"))
        case "count":
            return sum(in_threads(more["tasks"], lambda: count(kv, key, more["times"])), [])
        case "transfer":
            return in_threads(more["tasks"], lambda: kv.transaction(lambda it: transfer(it, key, more["to"], by)))
        case "call":
            return call(kv, **more["calls"][0])
        case "transaction":
            return kv.transaction(lambda it: [call(it, **each) for each in more["calls"]])
        case "settle":
            return last_error.settle()
        case "watch":
            watch = kv.watch_prefix(key)
            return None
        case "next":
            read = next(watch)
            return {"key": read.key, "values": read.values}
    raise ValueError(op)


def reads(kv, key):
    fed = (event.read for page in kv.feed(prefix=key) for event in page.events if event.kind == "key")
    assert kv.get(key) == kv.read(key).value
    return {
        "get": kv.get(key),
        "read_many": kv.read_many([key])[0].value,
        "scan": next(kv.scan(key)).value,
        "watch": next(kv.watch(key)).value,
        "feed": next(fed).value,
        "snapshot": kv.commit().get(key).send().value(key),
        "transaction": kv.transaction(lambda it: it.get(key)),
    }


def json_writes(kv, prefix, value):
    kv.put(f"{prefix}put.", value)
    kv.put_many({f"{prefix}put_many.": value})
    kv.cas(f"{prefix}cas.", value, expect=None)
    kv.update(f"{prefix}update.", lambda _: value)
    kv.commit().put(f"{prefix}commit.", value).send()
    kv.transaction(lambda it: it.put(f"{prefix}transaction.", value))


class UpToDate(Exception):
    pass


def call(kv, method, args, options):
    key = args[0]
    match method:
        case "update":
            kv.update(key, lambda it: int(it or 0) + 1)
        case "commit":
            kv.commit().incr(key, 1).incr(args[1], -1).send()
        case "lock":
            with kv.lock(key) as lease:
                kv.using(fence=lease.token).incr(args[1])
                try:
                    with kv.lock(key, wait=0):
                        return {"excluded": False}
                except quorate.LockTaken:
                    return {"token": lease.token, "excluded": True}
        case "watch":

            def stop():
                raise UpToDate

            reads = []
            with contextlib.suppress(UpToDate):
                reads.extend(kv.watch(key, on_up_to_date=stop))
            return len(reads)
        case "feed":
            keys = []
            for page in kv.feed(prefix=key):
                keys += [event.key for event in page.events if event.kind == "key"]
                if page.up_to_date:
                    return keys
        case "log.follow":
            return next(kv.log(key).follow(args[1]))
        case _:
            kind, _, name = method.rpartition(".")
            target, args = (getattr(kv, kind)(key), args[1:]) if kind else (kv, args)
            return plain(getattr(target, name)(*args, **options))
    return None


def plain(it):
    match it:
        case quorate.Transaction():
            return None
        case quorate.Read():
            return it.values
        case quorate.Written():
            return it.context
        case dict():
            return sorted(it.items())
        case set():
            return sorted(it)
    return list(map(plain, it)) if isinstance(it, Iterable) and not isinstance(it, bytes) else it


def in_threads(threads, work):
    with ThreadPoolExecutor(threads) as pool:
        return list(pool.map(lambda _: work(), range(threads)))


def count(kv, key, times):
    sums, op_id = [], None
    while len(sums) < times:
        try:
            sums.append(kv.incr(key, op_id=op_id))
            op_id = None
        except quorate.Error as error:
            if not error.retryable:
                raise
            op_id = error.op_id if isinstance(error, quorate.OutcomeUnknown) else None
    return sums


def transfer(transaction, key, to, by):
    left = int(transaction.get(key) or 0) - by
    if left >= 0:
        transaction.put(key, left).incr(to, by)
    return left >= 0


for line in sys.stdin.buffer:
    try:
        answer = {"ok": run(**json.loads(line))}
    except quorate.BatchError as error:
        answer = {"error": "OutcomeUnknown", "message": error, "operation": None}
    except quorate.NotApplied as error:
        answer = {"error": "NotApplied", "message": error, "operation": None}
    except quorate.OutcomeUnknown as error:
        last_error = error
        answer = {"error": "OutcomeUnknown", "message": error, "operation": error.op_id}
    print(json.dumps(answer, default=lambda it: it.decode() if isinstance(it, bytes) else str(it)), flush=True)
