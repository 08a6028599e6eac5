"""Celery for lab/benchmarks/jobs: `celery_load.py work URL`, or `celery_load.py add URL COUNT`.

A worker prints `ready`, and the number of each job that it runs. `add` prints `adding`, and repeats each job until the
store acknowledges it.
"""

import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery, signals
from kombu.exceptions import OperationalError
from redis import RedisError

role, url = sys.argv[1:3]
app = Celery("load", broker=url)
app.conf.task_acks_late = True
# By default, a job that a worker has taken and not acknowledged returns after an hour.
app.conf.broker_transport_options = {
    "visibility_timeout": 15,
    "unacked_restore_interval": 1,
    "unacked_restore_throttle": 1,
    "unacked_mutex_expire": 5,
}


@app.task
def say(word):
    os.write(1, f"{word}\n".encode())


@signals.worker_ready.connect
def ready(**_):
    say("ready")


def add(number):
    while True:
        try:
            return say.delay(number)
        except (OperationalError, RedisError) as error:
            print(error, file=sys.stderr)
            time.sleep(0.1)


if role == "work":
    app.worker_main(["--quiet", "worker", "--concurrency=2", f"--hostname={os.getpid()}@here"])
else:
    say("adding")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add, range(int(sys.argv[3]))))
