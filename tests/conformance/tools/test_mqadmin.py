"""Runs commands.txt against Waybill and Apache in the same state, and compares the outputs."""

import json
import re
import string
import time
from collections import Counter
from collections.abc import Iterator

import pytest
import remoting
import toolbox
from harness import ROOT
from harness.fixtures import Story, scratch, selected

pytestmark = [pytest.mark.soak, pytest.mark.xdist_group("mqadmin")]

LOGS = ROOT / ".cache" / "logs"
SEND_MESSAGE_V2 = 310
REPEATS = 4
# Waybill's totals lag by up to one sample.
SAMPLE_S = 10
# Parts that differ between any two runs, with their replacements.
VARYING = [
    (r"(?m)^(\s+at |\s+\.\.\. |SLF4J|RocketMQLog|For more information|See http).*", ""),
    (r"[\w.:]+@(client|\d+#)\d+(@STREAM)?", "CLIENT"),
    (r"\d+\.\d+\.\d+\.\d+(:\d+)?", "ADDRESS"),
    (r"20\d\d-\d\d-\d\d \d\d:\d\d:\d\d(,\d+)?|\b\d{13}\b", "TIME"),
    (r"\b(?!7F000001FFFFFFFF)[0-9A-F]{32,56}\b", "ID"),
    (r"(commitLogOffset=|CommitLog Offset: +|storeSize=|spentTimeMills=|[0-9A-F]{32}@)\d+", r"\1N"),
    (r"\b\d+\.\d+|\b\d+ms", "RATE"),
    (r"[ \t]+", " "),
    (r"(?m) $", ""),
]
UNSUPPORTED = [
    "cleanExpiredCQ -b $broker",
    "cleanUnusedTopic -b $broker",
    "getNamesrvConfig",
    "queryCq -t $t -q 0 -i 0",
]
UNSUPPORTED_5 = ["haStatus -b $broker"]


def rows(name: str) -> list[list[str]]:
    """Reads a file of tab-separated rows."""
    lines = (toolbox.HERE / name).read_text().splitlines()
    return [line.split("\t") for line in lines if not line.startswith("#")]


def normalize(command: str, output: str) -> Counter[str]:
    """Returns the lines without their varying parts and their listed differences."""
    for pattern, replacement in VARYING:
        output = re.sub(pattern, replacement, output)
    for commands, pattern, _reason in rows("differences.tsv"):
        if re.match(rf"({commands})( |$)", command):
            output = re.sub(pattern, "", output, flags=re.MULTILINE)
    # The properties of a message have no order either.
    return Counter(filter(None, map(str.strip, re.split(r", |[{}\n]|MessageTrack", output))))


def judge(marks: str, command: str, ours: str, theirs: str) -> list[str]:
    """Returns the problems: an unexpected outcome, and lines that differ for no listed reason."""
    if bool(re.search(r"Exception\b(?!=)", ours)) != ("!" in marks):
        return [f"unexpected outcome: {ours[:1500]}"]
    here, there = normalize(command, ours), normalize(command, theirs)
    return [f"+{line}" for line in here - there] + [f"-{line}" for line in there - here]


class Session:
    """One server in the state that commands.txt describes."""

    def __init__(self, agent: toolbox.Agent, server: toolbox.Server) -> None:
        self.agent, self.server, topic = agent, server, agent.version
        idle, live = f"{topic}-idle", f"{topic}-live"
        # With these, consumers need not wait for their next route update.
        for name in (f"%RETRY%{idle}", f"%RETRY%{live}", topic):
            server.create(name, idle, live)
        for group, numbers in [(idle, (0, 4)), (live, (4, 10))]:
            offset_id = agent.call("send", server, topic, *numbers).split()[-1]
            agent.call("consume", server, group, topic)
            agent.catch_up(server, group, topic)
            if group == idle:
                agent.call("stop", server, group)
        self.names = {"t": topic, "broker": server.broker, "offset_id": offset_id}
        self.names["id"] = f"7F000001FFFFFFFF{3:016X}"
        self.names["topic_option"] = "" if topic == "java4" else f"-t {topic}"
        # `sendMessage -m true` may end before it has sent its trace.
        header = remoting.send_header("RMQ_SYS_TRACE_TOPIC", f"trace-{topic}")
        header["i"] += f"KEYS\x01{topic}\x02"
        trace = f"Pub {header['g']} region senders {topic} {topic} paid 3 host 5 1 0 id true\x02"
        remoting.call(server.broker, SEND_MESSAGE_V2, header, trace.replace(" ", "\x01").encode())

    def run(self, command: str) -> str:
        """Runs a command, and notes the first client id in an output for later ones."""
        words = string.Template(command).safe_substitute(self.names).split()
        output = self.agent.call("mqadmin", self.server, *words, "-n", self.server.name_server)
        if found := re.search(r"\S+@client\d+", output):
            self.names.setdefault("client", found[0])
        return output


def commands(version: str) -> dict[str, list[str]]:
    """Returns the marks and the text of each command, by a name. `u` marks an unsupported one."""
    every = rows("commands.txt") + [["u", it] for it in UNSUPPORTED]
    every += [["5u", it] for it in UNSUPPORTED_5]
    return {
        f"{number:02}-{command.split()[0]}": [marks, command]
        for number, (marks, command) in enumerate(every, 1)
        if "5" not in marks or version == "java5"
    }


def run(agent: toolbox.Agent, servers: list[toolbox.Server]) -> Iterator[tuple[str, list[str]]]:
    """Yields the problems of each command, and logs all outputs. Waybill comes first."""
    listed = {"topicName": "listed", "readQueueNums": 2, "writeQueueNums": 2, "perm": 6}
    listed["attributes"] = {"+message.type": "FIFO"}
    (agent.folder / "topic-list.json").write_text(json.dumps([listed]))
    sessions = [Session(agent, server) for server in servers]
    time.sleep(SAMPLE_S)
    LOGS.mkdir(parents=True, exist_ok=True)
    with open(LOGS / f"mqadmin-{agent.version}.jsonl", "w") as log:
        for name, (marks, command) in commands(agent.version).items():
            if "u" in marks:
                output = sessions[0].run(command)
                yield name, [] if "not supported by Waybill" in output else [output]
                continue
            for pause_s in range(REPEATS if "?" in marks else 1):
                time.sleep(pause_s)
                outputs = [session.run(command) for session in sessions]
                if not (problems := judge(marks, command, *outputs)):
                    break
            print(json.dumps([marks, command, *outputs]), file=log)
            yield name, problems
    # The next version's commands list this group too, which may not have committed `sendMessage`.
    for server in servers:
        agent.catch_up(server, f"{agent.version}-live", agent.version)


@pytest.fixture(scope="module")
def ours(request):
    with scratch(request) as folder, toolbox.waybill(folder) as server:
        yield server


@pytest.fixture(scope="module")
def story(request, ours, apache):
    def steps():
        for version in dict.fromkeys(selected(request, "version")):
            with toolbox.agent(version, ours.folder) as agent:
                for name, problems in run(agent, [ours, apache]):
                    yield f"{version}-{name}", problems

    with Story(steps()) as told:
        yield told


@pytest.mark.parametrize(
    ("version", "name"), [(it, name) for it in ("java4", "java5") for name in commands(it)]
)
def test_command(story, version, name):
    problems = story.reach(f"{version}-{name}")
    assert not problems, "\n".join([commands(version)[name][1], *problems[:20]])
