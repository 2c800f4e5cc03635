"""The settings of a queue or a job, under the names that the server has for them."""

from collections.abc import Mapping
from typing import Any, TypedDict

from ._wire import Duration, Fields, millis


class QueueSettings(TypedDict, total=False):
    """The arguments of `Queue.update`. `Queue` has their meanings."""

    retries: int | None
    retry_delay: Duration | None
    max_retry_delay: Duration | None
    retry_jitter_percent: int | None
    job_timeout: Duration | None
    stall_timeout: Duration | None
    expire_after: Duration | None
    late_after: Duration | None
    keep_failed: Duration | None
    keep_results: Duration | None
    concurrency_limit: int | None
    tenant_concurrency_limit: int | None
    rate_limit: float | str | None
    tenant_rate_limit: float | str | None
    max_unfinished: int | None
    max_unfinished_bytes: int | None


FIELD_NAMES = {
    "retries": "retries",
    "retry_delay": "retryDelayMs",
    "max_retry_delay": "maxRetryDelayMs",
    "retry_jitter_percent": "retryJitterPercent",
    "job_timeout": "jobTimeoutMs",
    "stall_timeout": "stallTimeoutMs",
    "expire_after": "expireAfterMs",
    "late_after": "lateAfterMs",
    "keep_failed": "keepFailedMs",
    "keep_results": "keepResultsMs",
    "concurrency_limit": "concurrencyLimit",
    "tenant_concurrency_limit": "tenantConcurrencyLimit",
    "rate_limit": "rateLimit",
    "tenant_rate_limit": "tenantRateLimit",
    "max_unfinished": "maxUnfinished",
    "max_unfinished_bytes": "maxUnfinishedBytes",
}


def to_fields(settings: Mapping[str, Any]) -> Fields:
    """Keeps None, with which an update restores a default."""
    fields = {}
    for name, value in settings.items():
        if name not in FIELD_NAMES:
            raise TypeError(f"{name} is no setting that can change; use {', '.join(FIELD_NAMES)}")
        field = FIELD_NAMES[name]
        fields[field] = millis(value) if field.endswith("Ms") else value
    return fields


def stated(**settings: object) -> Fields:
    return to_fields({name: value for name, value in settings.items() if value is not None})
