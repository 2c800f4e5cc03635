"""Carries a W3C trace context from a sender to its job. OpenTelemetry is optional."""

import contextlib
import functools
import sys
from contextvars import ContextVar
from typing import Any

from ._message import Message
from ._wire import Fields, present

of_job: ContextVar[Fields | None] = ContextVar("waybill trace", default=None)
NO_SPAN = contextlib.nullcontext()


@functools.cache
def propagator() -> Any:
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return TraceContextTextMapPropagator()


def current() -> Fields:
    """Returns the properties of a job that is sent now."""
    properties: Fields = {}
    if "opentelemetry.trace" in sys.modules:
        propagator().inject(properties)
    return properties or of_job.get() or {}


def span(message: Message) -> contextlib.AbstractContextManager[object]:
    """Continues the trace of a message in the current task."""
    properties = message.properties
    parent = properties.get("traceparent") or message.traceparent
    if not parent and "opentelemetry.trace" not in sys.modules and not of_job.get():
        return NO_SPAN
    context = present(traceparent=parent, tracestate=properties.get("tracestate")) if parent else {}
    of_job.set(context)
    if "opentelemetry.trace" not in sys.modules:
        return NO_SPAN
    from opentelemetry import trace

    attributes = {
        "messaging.system": "waybill",
        "messaging.destination.name": message.topic,
        "messaging.message.id": message.message_id,
    }
    return trace.get_tracer("waybill").start_as_current_span(
        message.tag, propagator().extract(context), trace.SpanKind.CONSUMER, attributes
    )
