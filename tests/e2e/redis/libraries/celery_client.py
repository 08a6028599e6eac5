"""Gives tasks to the running worker w@here. Prints "done" if all results are right."""

from celery import chord
from celery_tasks import add, app, fail_once, total

PATIENCE = 60

assert add.delay(4, 4).get(PATIENCE) == 8
assert add.apply_async((1, 2), countdown=0.2).get(PATIENCE) == 3
assert fail_once.delay().get(PATIENCE) == 1
assert (add.s(1, 2) | add.s(4)).delay().get(PATIENCE) == 7
assert chord(add.s(it, it) for it in range(5))(total.s()).get(PATIENCE) == 20
assert isinstance(add.delay(1, "a").get(PATIENCE, propagate=False), TypeError)
assert app.control.ping(["w@here"], timeout=PATIENCE) == [{"w@here": {"ok": "pong"}}]
print("done")
