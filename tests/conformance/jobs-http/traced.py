"""A sender or a job that uses the OpenTelemetry SDK, and prints its span as JSON."""

import json
import os
import subprocess
import sys

from opentelemetry import propagate
from opentelemetry.sdk.trace import TracerProvider

parent = propagate.extract({name.lower(): value for name, value in os.environ.items()})
with TracerProvider().get_tracer("jobs").start_as_current_span("step", parent) as span:
    if sys.argv[1:]:
        carrier: dict[str, str] = {}
        propagate.inject(carrier)
        variables = {name.upper(): value for name, value in carrier.items()}
        subprocess.run(sys.argv[1:], env=os.environ | variables, stdout=sys.stderr, check=True)
tenant = os.environ.get("WAYBILL_PROPERTY_TENANT")
print(json.dumps({"tenant": tenant, **json.loads(span.to_json())}))
