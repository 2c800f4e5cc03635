#!/bin/sh -e
# Answers each job with a greeting. A job must end, or be extended, within invisibleMs.
api=http://${ROCKETMQ_ENDPOINTS:-127.0.0.1:8081}/v1
while jobs=$(curl -fsS "$api/topics/greetings/groups/greeters/receive" -d '{"invisibleMs": 60000}'); do
    printf %s "$jobs" | jq '{entries: [.messages[] | {receiptHandle, result: "hello \(.body)"}]}' |
        curl -fsS "$api/leases/ack" -d @-
done
