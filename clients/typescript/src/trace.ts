// Passes a W3C trace from a sender to its job, and on to the jobs which that one sends.
import { AsyncLocalStorage } from "node:async_hooks";
import type * as otel from "@opentelemetry/api";
import { Snooze } from "./errors.js";
import { meaningOf } from "./failure.js";
import type * as wire from "./wire.js";

// Every copy of OpenTelemetry's API 1.x registers here. An optional import would break bundlers.
const API = Symbol.for("opentelemetry.js.api.1");
const globals = globalThis as {
  [API]?: {
    trace?: otel.TracerProvider;
    context?: otel.ContextManager;
    propagation?: otel.TextMapPropagator<wire.Properties>;
  };
};
const CONSUMER: otel.SpanKind.CONSUMER = 4;
const ERROR: otel.SpanStatusCode.ERROR = 2;

const access = {
  keys: Object.keys,
  get: (carrier: wire.Properties, key: string) => carrier[key],
  set: (carrier: wire.Properties, key: string, value: string) => (carrier[key] = value),
};
const inherited = new AsyncLocalStorage<wire.Properties | undefined>();

/** Returns the properties that carry the caller's trace, if it has one. */
export function currentTrace(): wire.Properties | undefined {
  const { context, propagation } = globals[API] ?? {};
  const carrier: wire.Properties = {};
  if (context) propagation?.inject(context.active(), carrier, access);
  const { traceparent, tracestate } = carrier;
  return traceparent ? { traceparent, tracestate: tracestate || undefined } : inherited.getStore();
}

/** Runs a job within the trace of its message. */
export function traced<Result>(
  queue: string,
  message: wire.Received,
  run: () => Promise<Result>,
): Promise<Result> {
  const { traceparent = message.traceparent, tracestate } = message.properties;
  const carrier = traceparent ? { traceparent, tracestate } : undefined;
  const { trace, context, propagation } = globals[API] ?? {};
  // The storage slows every promise of the process, but only once it has had a value.
  if (!trace || !context || !propagation) return inherited.run(carrier, run);

  const parent = propagation.extract(context.active(), carrier ?? {}, access);
  const attributes = {
    "messaging.system": "waybill",
    "messaging.destination.name": queue,
    "messaging.message.id": message.messageId,
  };
  const options = { kind: CONSUMER, attributes, root: !carrier };
  return trace
    .getTracer("waybill")
    .startActiveSpan(message.tag ?? "", options, parent, async (span) => {
      try {
        return await run();
      } catch (error) {
        if (!(meaningOf(error) instanceof Snooze)) {
          span.setStatus({ code: ERROR });
          if (error instanceof Error) span.recordException(error);
        }
        throw error;
      } finally {
        span.end();
      }
    });
}
