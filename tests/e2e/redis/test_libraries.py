"""Libraries that were written for Redis, used as in their quick starts. The parts of each talk to different nodes.

With LIBRARIES_PORT, the tests use the Redis server on that port of loopback, and empty it. That tests the tests.
"""

import contextlib
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import limits
import pytest
import redis
import rq
from django.core.cache.backends.redis import RedisCache

from conftest import eventually
from resp import PATIENCE

PROGRAMS = Path(__file__).with_name("libraries")


@pytest.fixture
def urls(request):
    """The Redis ports of three nodes. No level is named."""
    if port := os.environ.get("LIBRARIES_PORT"):
        return [f"redis://127.0.0.1:{port}"] * 3
    cluster = request.getfixturevalue("cluster")
    return [f"redis://127.0.0.1:{cluster.port(node=node)}" for node in (1, 2, 3)]


def connect(url):
    return redis.from_url(url, socket_timeout=PATIENCE)


def environment(url):
    return os.environ | {"REDIS_URL": url, "PYTHONDONTWRITEBYTECODE": "1"}


@contextlib.contextmanager
def worker(url, *command):
    """Runs a program meanwhile. It must not end by itself."""
    with subprocess.Popen(command, cwd=PROGRAMS, env=environment(url), start_new_session=True) as process:
        try:
            yield
            assert process.poll() is None
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def run(url, *command):
    """Runs a program that asserts by itself."""
    said = subprocess.check_output(command, cwd=PROGRAMS, env=environment(url), text=True, timeout=4 * PATIENCE)
    assert said.endswith("done\n")


def test_lock_of_redis_py_belongs_to_its_owner(urls):
    ours, theirs = (connect(url).lock("owned", timeout=1000) for url in urls[:2])
    assert ours.acquire() and not theirs.acquire(blocking=False)
    assert ours.extend(1000) and theirs.redis.ttl("owned") > 1000
    assert ours.reacquire() and theirs.redis.ttl("owned") <= 1000
    ours.redis.pexpire("owned", 1)
    assert theirs.acquire(blocking_timeout=PATIENCE)
    with pytest.raises(redis.exceptions.LockNotOwnedError):
        ours.release()
    theirs.release()
    assert not ours.locked()


def test_lock_of_redis_py_excludes_clients_of_other_nodes(urls):
    def count(url):
        with connect(url) as client:
            for _ in range(5):
                with client.lock("contended", blocking_timeout=PATIENCE):
                    client.set("guarded", int(client.get("guarded") or 0) + 1)

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(count, urls))
    assert connect(urls[0]).getdel("guarded") == b"15"


def test_cache_of_django_sets_many_and_clears(urls):
    first, second, third = (RedisCache(url, {"OPTIONS": {"socket_timeout": PATIENCE}}) for url in urls)
    assert first.add("visits", 1) and not second.add("visits", 7)
    assert third.incr("visits") == 2 and first.touch("visits", None)
    assert second.get_or_set("visits", 7) == 2
    pages = {f"page{number}": {"number": number} for number in range(200)}
    assert first.set_many(pages, 1000) == []
    assert second.get_many(pages) == pages
    assert 0 < connect(urls[2]).ttl(first.make_key("page199")) <= 1000
    third.delete_many(["page0", "page1"])
    assert list(first.get_many(["page0", "page1", "page2"])) == ["page2"]
    assert second.clear()
    assert third.get_many([*pages, "visits"]) == {}


@pytest.mark.parametrize("strategy", limits.strategies.STRATEGIES)
def test_limits_admits_exactly_its_limit(urls, strategy):
    stores = [limits.storage.storage_from_string(url, socket_timeout=PATIENCE) for url in urls]
    limiters, limit = list(map(limits.strategies.STRATEGIES[strategy], stores)), limits.parse("10/hour")
    with ThreadPoolExecutor(6) as pool:
        assert sum(pool.map(lambda it: it.hit(limit, strategy), limiters * 8)) == 10
    assert limiters[0].get_window_stats(limit, strategy).remaining == 0
    limiters[1].clear(limit, strategy)
    assert limiters[2].hit(limit, strategy, cost=10) and not limiters[0].test(limit, strategy)
    assert stores[1].reset() == 1
    assert limiters[2].test(limit, strategy)


def test_celery_runs_tasks_and_returns_results(urls):
    command = sys.executable, "-m", "celery", "--app=celery_tasks", "worker", "--concurrency=2", "--hostname=w@here"
    with worker(urls[0], *command):
        run(urls[1], sys.executable, "celery_client.py")
        eventually(lambda: not connect(urls[1]).exists("celery", "unacked", "unacked_index"))


def test_rq_runs_jobs_and_keeps_failures(urls):
    queue = rq.Queue(connection=connect(urls[1]))
    first = queue.enqueue("operator.add", 1, 2)
    dependent = queue.enqueue("operator.mul", 2, 3, depends_on=first)
    scheduled = queue.enqueue_in(timedelta(seconds=1), "operator.neg", 4)
    with worker(urls[0], sys.executable, "-m", "rq.cli", "worker", "--with-scheduler", "--url", urls[0]):
        for job, value in (first, 3), (dependent, 6), (scheduled, -4):
            assert rq.job.Job.fetch(job.id, connect(urls[2])).latest_result(PATIENCE).return_value == value
        failing = queue.enqueue("operator.truediv", 1, 0, retry=rq.Retry(max=1))
        eventually(lambda: failing in queue.failed_job_registry)
        assert "ZeroDivisionError" in failing.latest_result(PATIENCE).exc_string
        assert [it.successful_job_count for it in rq.Worker.all(queue=queue)] == [3]
        assert queue.finished_job_registry.count == 3 and queue.is_empty()


def test_bullmq_delays_retries_and_tells_events(urls):
    run(urls[0], "node", "bullmq.js", *urls)


def test_sidekiq_runs_schedules_and_retries_jobs(urls, capfd):
    with worker(urls[0], "sidekiq", "--require", "./sidekiq_jobs.rb", "--concurrency", "2"):
        run(urls[1], "ruby", "sidekiq_client.rb")
    assert "maxmemory" not in capfd.readouterr().out


@pytest.mark.parametrize("adapter", ["createAdapter", "createShardedAdapter"])
def test_socket_io_reaches_clients_of_other_servers(urls, adapter):
    run(urls[0], "node", "socket-io.js", adapter, *urls)
