# Follows the calls of docs/http.md, docs/sessions.md, docs/managing-jobs.md and docs/reading.md
serve 7001 waybill standalone; jobs=topics/videos/groups/videos
curl -s -w '\n%{http_code}' -X PUT 127.0.0.1:8081/v1/queues/videos -d '{"retries": 3}'
curl -s -w '\n%{http_code}' -X PUT 127.0.0.1:8081/v1/queues/videos -d '{"retries": 4}' | sed 's/"warnings":[^]]*]/"warnings":1/'
http queues/missing
http topics/videos/messages '{"messageId": "intro", "once": true, "tag": "encode", "tenant": "acme", "priority": 9, "body": {"file": "a"}}'
http topics/videos/messages '{"messageId": "intro", "once": true, "body": "again"}'
http topics/videos/messages/batch '{"messages": [{"messageId": "later", "delayMs": 3600000, "body": "b"}, {"body": "c", "messageGroup": "no order here"}]}'
http topics/videos/messages '{"bodie": "x"}'
http queues/videos
http "$jobs/jobs?state=scheduled"
curl -sN 127.0.0.1:8081/v1/groups/videos/sessions -d '{"session": "pod@1", "concurrency": 1, "forMs": 600000}' >events &
eventually 'grep -q forMs events' && grep -o 'event: *ready' events
http $jobs/receive '{"session": "pod@1", "attemptId": "1"}' | tee received
http leases/$(field receiptHandle <received)/extend '{"checkpoint": "7", "progress": {"fraction": 0.4, "text": "frames"}}'
http "$jobs/jobs/intro?include=message"
http leases/$(field receiptHandle <received)/nack '{"retry": false, "error": "TimeoutError"}'
http leases/$(field receiptHandle <received)/extend '{"checkpoint": "8"}'
http "$jobs/jobs?state=failed&error=TimeoutError"
http $jobs/redrive '{"error": "TimeoutError"}'
http $jobs/receive '{"session": "pod@1", "attemptId": "2"}' | tee received
http leases/ack '{"entries": [{"receiptHandle": "'$(field receiptHandle <received)'", "result": {"frames": 3}}]}'
http "$jobs/jobs/intro?waitMs=60000"
http $jobs/run '{"id": "later"}'
http $jobs/receive '{"session": "pod@1", "attemptId": "3"}' >received; field messageId <received
http $jobs/jobs/later/cancel '{}'
eventually 'grep -q reason events' && field reason <events
http leases/$(field receiptHandle <received)/ack '{}'
http $jobs/status '{"ids": ["intro", "missing"], "results": false}'
http $jobs/counts
curl -s -w '\n%{http_code}' -X DELETE 127.0.0.1:8081/v1/groups/videos/sessions/pod@1
http 'topics/%25TRANSIENT%25commands/messages?after=end' >first; http topics/%25TRANSIENT%25commands/messages '{"tag": "reload", "body": "models"}'
http "topics/%25TRANSIENT%25commands/messages?after=$(field cursor <first)&waitMs=20000"
