"""A Celery application with the default settings."""

import os

from celery import Celery

app = Celery(broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


@app.task
def add(first, second):
    return first + second


@app.task
def total(numbers):
    return sum(numbers)


@app.task(bind=True)
def fail_once(task):
    if not task.request.retries:
        raise task.retry(countdown=0)
    return task.request.retries
