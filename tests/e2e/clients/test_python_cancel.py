"""A Python call may be cancelled at any await, or ended by Ctrl-C: no lock, lease or held key stays behind.

The tests keep each exception, as an error reporter does. Its traceback keeps the locals of all its frames alive.
"""

import asyncio
import contextlib
import gc
import itertools
import os
import sys

import pytest

from conftest import eventually
from resp import PATIENCE
from test_python import PATIENT, program, quorate, testing
from test_python_api import run

# No lock expires while a test waits for its release.
TTL = 100 * PATIENCE


@pytest.fixture(scope="module")
def cluster():
    with testing.Cluster() as running:
        yield running


@pytest.fixture
def kv(cluster):
    with cluster.client(level="linearizable", **PATIENT) as client:
        yield client


async def cancel_at(coroutine, wait, pause):
    """Runs a coroutine as a task would, and cancels it `pause` seconds into its wait number `wait`.

    If `pause` is `None`, the result of that wait has just arrived. Returns the exception, or `None` if the coroutine
    had ended before.
    """
    try:
        future = coroutine.send(None)
        for number in itertools.count():
            await asyncio.wait([future], timeout=pause if number == wait else None)
            future = coroutine.throw(asyncio.CancelledError()) if number == wait else coroutine.send(None)
    except StopIteration:
        return None
    except asyncio.CancelledError as error:
        return error


async def cancel_everywhere(make):
    """Cancels a new coroutine of `make` early, midway and at the end of each of its waits. Returns the exceptions."""
    kept = []
    for wait in itertools.count():
        for pause in None, 0, 0.001, 0.002, 0.004, 0.008, 0.016:
            if (error := await cancel_at(make(len(kept)), wait, pause)) is None:
                return kept
            kept.append(error)


def test_a_cancelled_task_leaves_no_lock(cluster, kv):
    """A task that was cancelled while it took a lock left that lock held, in 31 of 43 cases."""

    async def hold(number):
        async with waiting.lock(f"cancelled:{number}", ttl=TTL) as lease:
            await waiting.using(fence=lease.token).incr(f"guarded:{number}")

    waiting = cluster.async_client(**PATIENT)
    kept = run(cancel_everywhere(hold))
    assert len(kept) == 3 * 7
    for number in range(len(kept)):
        with kv.lock(f"cancelled:{number}", wait=PATIENCE):
            pass


def test_a_cancelled_transaction_ends_and_holds_no_key(cluster, kv):
    async def transfer(transaction):
        tries.append(transaction)
        await transaction.list("transfers").push(1)
        transaction.put("from", int(await transaction.get("from") or 0) - 1).incr("to")

    def has_ended(transaction):
        with contextlib.suppress(RuntimeError):
            transaction.delete("to")
            return False
        return True

    waiting, tries = cluster.async_client(**PATIENT), []
    kept = run(cancel_everywhere(lambda _: waiting.transaction(transfer)))
    assert len(kept) >= 4 * 7
    eventually(lambda: all(map(has_ended, tries)))
    count, taken, given = kv.transaction(lambda it: (it.list("transfers").len(), it.get("from"), it.get("to")))
    assert count == -int(taken) == int(given)


def test_a_cancelled_iterator_holds_no_key_of_its_session_and_loses_no_item(cluster):
    """The iterator's read stood still, and the session's next call on that key waited for it."""

    async def main(me):
        await me.list("items").push("a")
        await me.log("entries").push("a")
        await me.put("value", "a")
        for key, items in (
            ("items", me.list("items").scan),
            ("entries", me.log("entries").follow),
            ("value", lambda: me.scan("value")),
            ("value", lambda: me.watch("value")),
        ):
            first = repr(await anext(items()))
            for wait, pause in itertools.product([0, 1], [0, 0.001, 0.002, 0.004, 0.008, None]):
                assert await cancel_at(anext(iterator := items()), wait, pause)
                await me.read(key)
                assert repr(await anext(iterator)) == first
        await me.enable_feed("default", 3600)
        for pause in 0, 0.001, 0.002, 0.004, 0.008:
            assert await cancel_at(anext(iterator := me.feed(prefix="value")), 1, pause)
            await me.read("value")
            assert (await anext(iterator)).cursor

    run(main(cluster.async_client(**PATIENT).using(session=quorate.Session())))


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_ctrl_c_at_any_line_leaves_no_lock(kv):
    package, kept = os.path.dirname(quorate.__file__), []

    def interrupt(frame, event, _):
        nonlocal steps_left
        if frame.f_code.co_filename.startswith(package) and event in ("call", "line"):
            if (steps_left := steps_left - 1) < 0:
                raise KeyboardInterrupt
        return interrupt

    for steps in itertools.count():
        steps_left, lock, before = steps, kv.lock(f"interrupted:{steps}", ttl=TTL), sys.gettrace()
        try:
            sys.settrace(interrupt)
            with lock:
                pass
            break
        except KeyboardInterrupt as error:
            kept.append((error, lock))
        finally:
            sys.settrace(before)
    assert len(kept) > 10
    eventually(lambda: kv.count("interrupted:") == 0)
    kept.clear()
    gc.collect()


def test_a_program_releases_its_locks_before_it_ends(cluster, kv, request):
    """With slow nodes, the program ends while some of its attempts have taken their locks without knowing it."""
    request.addfinalizer(cluster.heal)
    for node in cluster.ports:
        cluster.slow(node, 0.05)
    text = f"""
        async def hold(number):
            await asyncio.sleep(0.02 * number)
            async with waiting.lock(f"ending:{{number}}", ttl={TTL}):
                entered.set()
                await asyncio.sleep({TTL})

        async def main():
            tasks = [asyncio.create_task(hold(number)) for number in range(20)]
            await entered.wait()
            for _ in range(2):  # The second cancels `__aexit__`.
                [task.cancel() for task in tasks]
                await asyncio.sleep(0)

        waiting, entered = quorate.AsyncClient(**{PATIENT}), asyncio.Event()
        asyncio.run(main())
    """
    with program(cluster, text) as process:
        assert process.wait(PATIENCE) == 0
    eventually(lambda: kv.count("ending:") == 0)
