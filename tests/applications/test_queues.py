"""Job queues with their own workers. In a cluster, producer and worker use different nodes."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from deployment import PATIENCE, ClientError, ask
from queues import QUEUES

FAILOVER_ERRORS = ("UNKNOWN", "TRYAGAIN", "TIMEOUT", "CLUSTERDOWN")
BACKLOG = 30


def still_queued(site, queue):
    with redis.Redis("127.0.0.1", site.front, socket_timeout=PATIENCE) as client:
        reads = client.pipeline()
        for key in queue.keys:
            kind = client.type(key)
            if kind == b"hash":
                reads.hvals(key)
            elif kind != b"none":
                (reads.lrange if kind == b"list" else reads.zrange)(key, 0, -1)
        return set(re.findall(r"job-\d{5}", repr(reads.execute())))


def unknown_pops(site, queue):
    """At most so many pops were answered UNKNOWN. Only the worker uses this node."""
    commands = ask(site.back, "INFO", "commandstats")
    failed = sum(commands.get(f"cmdstat_{pop}", {}).get("failed_calls", 0) for pop in queue.pops)
    return min(failed, site.errors(site.back).get("UNKNOWN", 0))


@pytest.mark.parametrize("library", QUEUES)
def test_no_acknowledged_job_vanishes(site, library, record_property):
    queue = QUEUES[library]
    site.start(queue.rule, queue.keys[0])
    producer = site.client(queue.program, site.front)
    names = (f"job-{number:05}" for number in range(100_000))
    acknowledged, refused = set(), set()

    def enqueue():
        nonlocal producer
        name = next(names)
        try:
            producer.call("enqueue", name)
            acknowledged.add(name)
        except ClientError as error:
            if not saw_errors(site.front):
                raise
            refused.add(name)
            assert len(refused) < 10, error
            # A library may be unusable after an error reply.
            producer = site.client(queue.program, site.front)

    def enqueue_more(count):
        wanted = len(acknowledged) + count
        while len(acknowledged) < wanted:
            enqueue()

    def saw_errors(port):
        return site.target == "cluster" and site.errors(port).keys() & FAILOVER_ERRORS

    def delivered():
        # Some workers exit at an error reply, and count on a supervisor.
        if workers[-1].has_ended():
            assert saw_errors(site.back), "the worker has ended"
            workers.append(site.spawn(queue.worker, site.back))
        return set(site.events("done"))

    enqueue_more(BACKLOG)
    assert still_queued(site, queue) >= acknowledged
    workers = [site.spawn(queue.worker, site.back)]
    site.until("the worker is at work", delivered)
    with ThreadPoolExecutor() as threads:
        killing = threads.submit(site.kill_primary)
        while not killing.done():
            enqueue()
        killing.result()
    before = set(acknowledged)
    backlog = len(before - delivered())
    enqueue_more(BACKLOG)

    counts = {}

    def all_are_found():
        missing = acknowledged - delivered()
        if missing and not saw_errors(site.back):
            return False
        # After an error reply Celery may give up a job that has reached it.
        missing -= set(site.events("received"))
        queued = missing & still_queued(site, queue)
        counts.update(delivered=len(acknowledged - missing), queued=len(queued), taken=len(missing - queued))
        return counts["taken"] <= unknown_pops(site, queue)

    site.until("later jobs are delivered", lambda: len(delivered() - before) > BACKLOG // 2)
    site.until("every job is found", all_are_found)
    done = site.events("done")
    assert set(done) <= acknowledged | refused
    if site.target != "cluster":
        assert len(done) == len(acknowledged)
        return
    record_property(
        "counts",
        f"{library}: {len(acknowledged)} acknowledged = {counts['delivered']} delivered + {counts['queued']} queued"
        f" + {counts['taken']} taken by UNKNOWN pops; {backlog} waited at the kill, {len(refused)} refused,"
        f" {len(done) - len(set(done))} repeated, {len(workers) - 1} restarts",
    )


@pytest.mark.parametrize("library", QUEUES)
def test_delays_retries_and_workflows(site, library):
    """The worker waits on an empty queue when the primary is killed."""
    queue = QUEUES[library]
    site.start(queue.rule, queue.keys[0])
    producer = site.client(queue.program, site.front)
    site.spawn(queue.worker, site.back)
    producer.call("enqueue", "first")
    site.until("a job is done", lambda: site.events("done"))
    site.kill_primary()
    producer.call("enqueue_delayed", "later")
    producer.call("enqueue_flaky", "flaky")
    site.until("both jobs are done", lambda: set(site.events("done")) == {"first", "later", "flaky"})
    assert site.events("failed") == ["flaky"]
    # Sidekiq has no results.
    if library != "sidekiq":
        assert producer.call("sum_of_squares", [1, 2, 3, 4]) == 30


@pytest.mark.parametrize("library", ["celery", "rq", "bullmq", "sidekiq"])
def test_workers_are_listed(site, library):
    queue = QUEUES[library]
    site.start(queue.rule, queue.keys[0])
    site.spawn(queue.worker, site.back)
    far, near = site.clients(queue.program)
    site.until("the worker is listed", lambda: near.call("workers") == 1)
    # BullMQ reads CLIENT LIST, which covers one node.
    assert far.call("workers") == (0 if (library, site.target) == ("bullmq", "cluster") else 1)
