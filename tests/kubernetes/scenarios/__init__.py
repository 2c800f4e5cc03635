"""The checks, in the order they run: each module registers its own."""
from . import quickstart, shop, examples, admission, job_queues, configuration, access, elsewhere, families, locked_down  # noqa: F401
from .brokers import operations, broker_access  # noqa: F401
from .applications import web_workers, injection, starting, languages, scaling  # noqa: F401
from .pools import loads  # noqa: F401
from . import elastic, disruption, elastic_later  # noqa: F401
from .brokers import draining, transfer, objects, backups, database  # noqa: F401
from .applications import obstacles  # noqa: F401
from .brokers import safeguards  # noqa: F401
from .long_jobs import setup, nodes, replicas, endings, outages, mistakes  # noqa: F401
from .pools import under_keda  # noqa: F401
from .long_jobs import alone  # noqa: F401
from .pools import celery_pool, deletion, labelled, spring, releases, shapes, teams, mesh, crossed  # noqa: F401
from . import outbox, measures, idle_queues, uninstall  # noqa: F401
