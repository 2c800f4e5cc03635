"""Sends a job, waits for it, and prints its result."""

import json, os, urllib.request  # noqa: E401

topic = f"http://{os.getenv('ROCKETMQ_ENDPOINTS', '127.0.0.1:8081')}/v1/topics/greetings"
sent = json.load(urllib.request.urlopen(f"{topic}/messages", b'{"body": "world"}'))
job = urllib.request.urlopen(f"{topic}/groups/greeters/jobs/{sent['messageId']}?waitMs=60000")
print(json.load(job)["result"])
