"""The code on docs/java.md, and a server to run it against."""

import contextlib
import dataclasses
import json
import re
import subprocess
import textwrap
from pathlib import Path
from typing import Any

import java_build
from harness import command, servers
from harness.waiting import until

BLOCK = re.compile(r"^( *)```(?:java|yaml)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)
BLOCKS = [textwrap.dedent(code) for _, code in BLOCK.findall(java_build.PAGE.read_text())]
# A first comment names a block's file. The other blocks are statements of one program.
FILE_NAME = re.compile(r"(?://|#) (\w+\.\w+)\n")
FILES = {name[1]: code for code in BLOCKS if (name := FILE_NAME.match(code))}
STATEMENTS = "".join(code for code in BLOCKS if not FILE_NAME.match(code))


def expected_output(code: str) -> list[str]:
    """Returns the comments after the calls of println."""
    return re.findall(r"println\(.*\); // (.*)", code)


def write(folder: Path, name: str, text: str) -> Path:
    (folder / name).write_text(text)
    return folder / name


@dataclasses.dataclass
class Program:
    """A running JVM, with both its outputs in one file."""

    process: subprocess.Popen[str]
    log: Path

    def lines(self, prefix: str) -> list[str]:
        whole = self.log.read_text().split("\n")[:-1]
        return [line.removeprefix(prefix) for line in whole if line.startswith(prefix)]

    def until(self, what: str, condition: Any) -> Any:
        def holds() -> Any:
            has_ended = self.process.poll() is not None
            found = condition()
            assert found or not has_ended, self.log.read_text()
            return found

        return until(lambda: f"{what}:\n{self.log.read_text()[-4000:]}", holds)

    def ask(self, line: str) -> str:
        earlier = len(self.lines("= "))
        print(line, file=self.process.stdin, flush=True)
        return str(self.until(f"an answer to {line}", lambda: self.lines("= ")[earlier:])[0])

    def wait(self) -> int:
        self.until("the program exits", lambda: self.process.poll() is not None)
        return self.process.returncode


class Site:
    """A server of one check."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path, **sidecar: object) -> None:
        self.stack, self.folder = stack, folder
        small = {"mappedFileSizeCommitLog": 16 << 20}
        self.banner = stack.enter_context(servers.standalone(folder, broker=small, sidecar=sidecar))
        self.variables = {"WAYBILL_ENDPOINT": self.banner["endpoint"]}

    def call(self, path: str, body: object = None) -> Any:
        text = None if body is None else json.dumps(body)
        status, answer = servers.fetch(self.banner["endpoint"], f"/v1/{path}", text)
        if status != 200:
            raise LookupError(f"{path}: {answer!r}")
        return json.loads(answer)

    def read(self, path: str) -> Any:
        """Returns something that a worker creates, once it exists."""
        return until(f"{path} exists", lambda: self.call(path), ignoring=(LookupError,))

    def send(self, queue: str, function: str, **arguments: object) -> str:
        """Sends a job, once a worker has created its queue."""
        self.read(f"queues/{queue}")
        sent = self.call(f"topics/{queue}/messages", {"tag": function, "body": arguments})
        return str(sent["messageId"])

    def reaches(self, queue: str, job: str, state: str) -> Any:
        def status() -> Any:
            found = self.call(f"topics/{queue}/groups/{queue}/jobs/{job}")
            return found["state"] == state and found

        return until(f"the job is {state}", status, ignoring=(LookupError,))

    def start(self, *words: object, **variables: str) -> Program:
        log = self.folder / f"program-{len(list(self.folder.glob('program-*')))}.log"
        with log.open("w") as file:
            streams = {"stdin": subprocess.PIPE, "stdout": file, "stderr": file}
            options = {"cwd": self.folder, "env": self.variables | variables}
            process = self.stack.enter_context(command.running(*words, **streams, **options))
        return Program(process, log)
