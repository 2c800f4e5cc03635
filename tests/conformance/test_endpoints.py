"""The manual's two ways in which the Python and Go clients reach one of several sidecars."""

import socket
import ssl

import environment
import pytest
from harness import LIMIT_S, needs, ports, servers
from harness.command import run, waybill

SEND = """
import asyncio, os, sys
from rocketmq import ClientConfiguration, Credentials, Message, Producer
from rocketmq.v5.util import Misc

# The client would otherwise look for its route to a public address.
Misc.get_local_ip = staticmethod(lambda: "127.0.0.1")
asyncio.set_event_loop(asyncio.new_event_loop())
producer = Producer(ClientConfiguration(sys.argv[1], Credentials(), request_timeout=60), ("t",))
producer.startup()
message = Message()
message.topic, message.body = "t", b"job"
print("sent", producer.send(message).message_id, flush=True)
os._exit(0)
"""


@pytest.fixture
def sidecar(folder, stack):
    needs.client("python")
    broker = stack.enter_context(servers.broker(folder))
    waybill("topic", "create", "t", "--broker", broker.address)
    return stack.enter_context(servers.sidecar(folder, broker.address))


def test_pythons_client_sends_to_a_host_name(sidecar, folder):
    endpoint = sidecar.address.replace("127.0.0.1", "localhost")
    assert "sent " in run(environment.python(), "-c", SEND, endpoint, env={"HOME": str(folder)})


def test_a_list_of_endpoints_works_under_a_valid_name(sidecar):
    """Makes the calls that Go's client makes with and without `grpc.WithAuthority`."""
    needs.grpc()
    import grpc
    from rocketmq.grpc_protocol import service_pb2, service_pb2_grpc

    # Nothing listens at the first address, as if that sidecar were down.
    endpoints = [ports.address(), sidecar.address]
    host, _, port = sidecar.address.partition(":")

    def shake_hands(name):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with socket.create_connection((host, int(port)), LIMIT_S) as connection:
            context.wrap_socket(connection, server_hostname=name).close()

    def call(name):
        options = [("grpc.default_authority", name), ("grpc.enable_http_proxy", 0)]
        with grpc.insecure_channel("ipv4:" + ",".join(endpoints), options) as channel:
            stub = service_pb2_grpc.MessagingServiceStub(channel)
            stub.QueryRoute(service_pb2.QueryRouteRequest(), timeout=LIMIT_S)

    for step, error in [(shake_hands, ssl.SSLError), (call, grpc.RpcError)]:
        step("waybill")
        with pytest.raises(error):
            step(";".join(endpoints))
