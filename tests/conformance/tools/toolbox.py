"""The JVM with RocketMQ's tools, and the servers that it runs against."""

import contextlib
import dataclasses
import os
import pathlib
import subprocess
from collections.abc import Iterator

import packages
import remoting
from apache import PATIENT, Apache
from harness import ports, servers
from harness.waiting import until

HERE = pathlib.Path(__file__).resolve().parent
JVM_LIMIT_S = 900
NOT_YET = (remoting.RemotingError,)


@dataclasses.dataclass
class Server:
    """The addresses of a cluster with one broker, and its folder."""

    name_server: str
    broker: str
    folder: pathlib.Path
    endpoint: str = ""

    def create(self, topic: str, *groups: str) -> None:
        """Creates groups and a topic with two queues, and waits for the route."""
        for group in groups:
            code = remoting.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP
            remoting.call(self.broker, code, {}, remoting.group_body(group))
        header = remoting.topic_header(topic, queues=2)
        remoting.call(self.broker, remoting.UPDATE_AND_CREATE_TOPIC, header)
        query = remoting.GET_ROUTEINFO_BY_TOPIC, {"topic": topic}
        until("a route", lambda: remoting.call(self.name_server, *query), ignoring=NOT_YET)

    def offsets(self, topic: str, group: str | None = None) -> int:
        """Returns the sum of a group's offsets, or of the ends of the queues."""
        code, fields = (14, {"consumerGroup": group}) if group else (30, {})
        headers = [fields | {"topic": topic, "queueId": str(queue)} for queue in range(2)]
        return sum(int(remoting.call(self.broker, code, one).ext["offset"]) for one in headers)


@dataclasses.dataclass
class Agent:
    """A running Agent.java."""

    version: str
    process: subprocess.Popen[str]
    folder: pathlib.Path

    def call(self, verb: str, server: Server, *words: object) -> str:
        """Returns the output of one command."""
        assert self.process.stdin and self.process.stdout
        print(verb, server.name_server, *words, sep="\t", file=self.process.stdin, flush=True)
        output = ""
        while (line := self.process.stdout.readline()) not in ("<end>\n", ""):
            output += line
        assert line and "FAILED " not in output, f"{verb} {words}: {output}"
        return output

    def catch_up(self, server: Server, group: str, topic: str) -> None:
        """Waits until a running group has committed the whole topic."""

        def is_done() -> bool:
            self.call("commit", server)
            return server.offsets(topic, group) == server.offsets(topic)

        until(f"{group} at the end of {topic}", is_done, every_s=0.3, ignoring=NOT_YET)


@contextlib.contextmanager
def agent(version: str, folder: pathlib.Path) -> Iterator[Agent]:
    """Runs the tools of one profile of ../remoting/java/pom.xml."""
    (folder / "conf").mkdir(exist_ok=True)
    (folder / "conf/logback_tools.xml").write_text("<configuration/>")
    java = packages.java(version, ["Agent", "Pages"], folder, HERE)
    with subprocess.Popen(
        ["timeout", "--foreground", "-s", "KILL", str(JVM_LIMIT_S), *java],
        cwd=folder,
        env=os.environ | {"ROCKETMQ_HOME": str(folder)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        errors="replace",
    ) as process:
        yield Agent(version, process, folder)


@contextlib.contextmanager
def waybill(
    folder: pathlib.Path, sidecar: dict[str, object] | None = None, **more: object
) -> Iterator[Server]:
    """Runs a broker with `more` settings and, with settings for it, a sidecar."""
    broker, endpoint = ports.address(vip=True), ports.address()
    usual = {"diskMaxUsedSpaceRatio": 100, "vipChannelEnabled": "true", "traceTopicEnable": "true"}
    with contextlib.ExitStack() as stack:
        stack.enter_context(servers.broker(folder, broker, **usual | more))
        if sidecar is not None:
            stack.enter_context(servers.sidecar(folder, broker, endpoint, **sidecar))
        yield Server(broker, broker, folder, endpoint)


@contextlib.contextmanager
def apache() -> Iterator[Server]:
    """Runs Apache's name server and broker, which like Waybill create nothing on first use."""
    settings = {"traceTopicEnable": "true"}
    for part in ("authentication", "authorization"):
        provider = f"org.apache.rocketmq.auth.{part}.provider.Local{part.title()}MetadataProvider"
        settings[f"{part}MetadataProvider"] = provider
    server = Apache(
        auto_create_topic=False,
        auto_create_group=False,
        broker_set=settings | PATIENT,
        java_options=["-XX:TieredStopAtLevel=1"],
        detached=False,
    )
    try:
        server.up(proxy=False)
        yield Server(server.namesrv, server.broker, server.dir)
    finally:
        server.down()
