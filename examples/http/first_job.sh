#!/bin/sh -e
# Sends a job, waits for it, and prints its result.
topic=http://${ROCKETMQ_ENDPOINTS:-127.0.0.1:8081}/v1/topics/greetings
id=$(curl -fsS "$topic/messages" -d '{"body": "world"}' | jq -r .messageId)
curl -fsS "$topic/groups/greeters/jobs/$id?waitMs=60000" | jq -r .result
