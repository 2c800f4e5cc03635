"""A handler. All in this folder respond with the length of the body and the checkpoint's header.

The job's tag is its name. It makes the file NAME.begun, and waits while NAME.held exists. The job
"broken" raises an exception after half of its response.
"""

import time
from pathlib import Path


def work(name, body, checkpoint):
    Path(f"{name}.begun").touch()
    while Path(f"{name}.held").exists():
        time.sleep(0.25)
    yield f"{len(body)} ".encode()
    if name == "broken":
        raise RuntimeError("the job has broken off")
    yield checkpoint.encode()


def app(request, start_response):
    start_response("200 OK", [])
    if request["PATH_INFO"] == "/ready":
        return []
    body, checkpoint = request["wsgi.input"].read(), request.get("HTTP_WAYBILL_CHECKPOINT", "")
    return work(request["HTTP_WAYBILL_TAG"], body, checkpoint)
