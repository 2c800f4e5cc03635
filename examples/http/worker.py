"""Answers each job with a greeting. A job must end, or be extended, within invisibleMs."""

import json
import os
from typing import Any
from urllib.error import HTTPError
from urllib.request import urlopen

API = f"http://{os.getenv('ROCKETMQ_ENDPOINTS', '127.0.0.1:8081')}/v1"


def post(path: str, **fields: object) -> Any:
    with urlopen(f"{API}/{path}", json.dumps(fields).encode(), timeout=60) as answer:
        return json.load(answer)


while True:
    for job in post("topics/greetings/groups/greeters/receive", invisibleMs=60_000)["messages"]:
        lease = f"leases/{job['receiptHandle']}"
        try:
            post(f"{lease}/extend", invisibleMs=60_000, progress={"text": "greeting"})
            if "body" in job:
                post(f"{lease}/ack", result=f"hello {job['body']}")
            else:
                post(f"{lease}/nack", error="the name is no text", retry=False)
        except HTTPError as error:
            if error.code != 409:  # The job is cancelled, or another worker has it now.
                raise
