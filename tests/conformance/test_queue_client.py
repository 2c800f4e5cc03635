"""A job queue, as created by default, with the published gRPC client for Python."""

import json

import environment
from harness import needs, servers
from harness.command import run, waybill

PROGRAM = """
import asyncio, json, os, sys, threading, urllib.request
import rocketmq
from rocketmq.v5.util import Misc

# The client would otherwise look for its route to a public address.
Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")
asyncio.set_event_loop(asyncio.new_event_loop())
endpoint = sys.argv[1]
settings = rocketmq.ClientConfiguration(endpoint, rocketmq.Credentials(), request_timeout=60)
is_reported = threading.Event()


class Checker(rocketmq.TransactionChecker):
    def check(self, message):
        return rocketmq.TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED


class Listener(rocketmq.MessageListener):
    def consume(self, message):
        url = f"http://{endpoint}/v1/leases/{message.properties['WAYBILL_DELIVERY']}/ack"
        body = json.dumps({"result": message.body.decode().upper()}).encode()
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body)
        is_reported.set()
        return rocketmq.ConsumeResult.SUCCESS


def send(body):
    message = rocketmq.Message()
    message.topic, message.body = "videos", body
    transaction = producer.begin_transaction()
    return producer.send(message, transaction).message_id, transaction


producer = rocketmq.Producer(settings, ("videos",), checker=Checker())
producer.startup()
send(b"rolled back")[1].rollback()
job, transaction = send(b"committed")
transaction.commit()
topics = {"videos": rocketmq.FilterExpression()}
rocketmq.PushConsumer(settings, "videos", Listener(), topics).startup()
print(job if is_reported.wait(60) else "no report", flush=True)
os._exit(0)
"""


def test_a_job_is_sent_in_a_transaction_and_reports_its_result(folder, stack):
    needs.client("python")
    server = stack.enter_context(servers.standalone(folder))
    endpoint = server["endpoint"]
    waybill("queue", "create", "videos", "--broker", server["broker"])
    output = run(environment.python(), "-c", PROGRAM, endpoint, env={"HOME": str(folder)})
    job = output.splitlines()[-1]
    path = f"/v1/topics/videos/groups/videos/jobs/{job}"
    status = json.loads(servers.fetch(endpoint, path)[1])
    assert (status["state"], status["result"]) == ("succeeded", "COMMITTED")
    counts = json.loads(servers.fetch(endpoint, "/v1/queues/videos")[1])["counts"]
    assert (counts["waiting"], counts["running"]) == (0, 0)
