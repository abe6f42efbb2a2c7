"""The job queues: how their workers start, and where their jobs are kept."""

import sys
from typing import NamedTuple

from deployment import PROGRAMS


class Queue(NamedTuple):
    program: str
    worker: list[str]
    rule: str
    # The lists, hashes and sorted sets from which the library delivers a job, at once or after a timeout.
    keys: list[str]
    # The commands that remove a job from all of those keys.
    pops: list[str]


def python(arguments: str) -> list[str]:
    return [sys.executable, "-m", *arguments.split()]


QUEUES = {
    "celery": Queue(
        "celery_app.py",
        python("celery --app celery_app worker --concurrency 2"),
        "db:0",
        ["celery", "unacked"],
        ["brpop"],
    ),
    "rq": Queue(
        "rq_app.py",
        python("rq.cli worker --config rq_app --with-scheduler"),
        "rq:",
        ["rq:queue:default", "rq:queue:default:intermediate", "rq:wip:default"],
        [],
    ),
    "dramatiq": Queue(
        "dramatiq_app.py",
        python("dramatiq dramatiq_app --processes 1 --threads 2"),
        "db:0",
        ["dramatiq:default.msgs"],
        [],
    ),
    "huey": Queue(
        "huey_app.py",
        python("huey.bin.huey_consumer huey_app.huey --workers 2"),
        "db:0",
        ["huey.redis.jobs"],
        ["brpop"],
    ),
    "bullmq": Queue(
        "bullmq.js",
        ["node", str(PROGRAMS / "bullmq.js"), "worker"],
        "bull:",
        ["bull:jobs:wait", "bull:jobs:active"],
        [],
    ),
    "sidekiq": Queue(
        "sidekiq_app.rb",
        ["sidekiq", "--require", str(PROGRAMS / "sidekiq_app.rb"), "-c", "2", "-q", "urgent", "-q", "default"],
        "db:0",
        ["queue:default"],
        ["brpop"],
    ),
}
