"""Follows docs/packages.md in an empty folder, and runs a first job in each language.

It packs the programs under test, unless WAYBILL_PACKAGES names a folder of packages.
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from harness import LIMIT_S, ROOT, command, needs
from harness.fixtures import scratch

pytestmark = pytest.mark.soak

INSTALL_LIMIT_S = 900
STANDALONE = "standalone --output json --data-dir data --no-console --listen 127.0.0.1:0"
STANDALONE += " --broker-listen 127.0.0.1:0 --admin-listen 127.0.0.1:0"

PYTHON_JOB = """import waybill
words = waybill.Queue("words")
@words.job
def shout(job: waybill.Job, word: str) -> str:
    return word.upper()
"""
PYTHON_TEST = """def test_job(waybill_server: str) -> None:
    run = shout.send("hello")
    assert words.drain() == 1 and run.result() == "HELLO"
"""
NODE_JOB = """const words = new Queue("words");
const shout = words.job("shout", ({ word }) => word.toUpperCase());
"""
NODE_TEST = """startServer().then(async (server) => {
  const run = await shout.send({ word: "hello" });
  console.log(`${await words.drain()} ${await run.result()}`);
  await server.stop();
});
"""
NODE_IMPORTS = {
    "mjs": 'import { Queue } from "waybill-queue";\n'
    'import { startServer } from "waybill-queue/testing";\n',
    "cjs": 'const { Queue } = require("waybill-queue");\n'
    'const { startServer } = require("waybill-queue/testing");\n',
}


@pytest.fixture(scope="module")
def packages(request: pytest.FixtureRequest) -> Iterator[Path]:
    needs.programs("node", "npm")
    if given := os.environ.get("WAYBILL_PACKAGES"):
        yield Path(given).resolve()
        return
    with scratch(request) as folder:
        script, out = ROOT / "scripts" / "packages", folder / "packages"
        command.run(script, "--out", out, command.WAYBILL.parent, timeout=INSTALL_LIMIT_S)
        yield out


class Project:
    """A user's folder. The `waybill` on its PATH fails, so a fixture must find the package's."""

    def __init__(self, folder: Path, stack: ExitStack, programs: str) -> None:
        self.folder, self.stack, self.programs = folder, stack, folder / programs
        (decoy := folder / "decoy").mkdir()
        (decoy / "waybill").symlink_to("/bin/false")
        self.variables = {"PATH": f"{decoy}:{os.environ['PATH']}", "npm_config_offline": "true"}
        self.context: dict[str, Any] = {"cwd": folder, "env": self.variables}

    def run(self, *words: object) -> str:
        return command.run(*words, timeout=INSTALL_LIMIT_S, **self.context).strip()

    def start(self, *words: object) -> subprocess.Popen[str]:
        process = command.running(*words, stdout=subprocess.PIPE, **self.context)
        return self.stack.enter_context(process)

    def write(self, name: str, text: str) -> str:
        (self.folder / name).write_text(text)
        return name

    def install(self, section: str, packages: Path) -> None:
        page = (ROOT / "docs" / "packages.md").read_text()
        [block] = re.findall(rf"## {section}\n.*?```sh\n(.*?)```", page, re.DOTALL)
        self.run("sh", "-ec", f'PACKAGES=$1 PATH="$2:$PATH"\n{block}', "-", packages, self.programs)

    def first_job(self, interpreter: object, worker_file: str, sender_file: str) -> None:
        server = self.start(self.programs / "waybill", *STANDALONE.split())
        banner = json.loads(server.stdout.readline())
        assert banner["pid"] == server.pid, "signals must reach the program itself"
        self.variables["WAYBILL_ENDPOINT"] = banner["endpoint"]
        worker = self.start(interpreter, worker_file)
        assert command.run(interpreter, sender_file, **self.context) == "HELLO\n"
        for process in (worker, server):
            process.terminate()
            assert process.wait(LIMIT_S) == 0


def test_python(packages: Path, folder: Path, stack: ExitStack) -> None:
    project = Project(folder, stack, "venv/bin")
    python = project.programs / "python"
    project.run(sys.executable, "-m", "venv", "venv")
    project.install("Python", packages)
    worker = project.write("worker.py", PYTHON_JOB + "words.work()")
    sender = project.write("sender.py", PYTHON_JOB + 'print(shout.send("hello").result())')
    project.first_job(python, worker, sender)

    project.run(python, "-m", "pip", "install", f"pytest=={pytest.__version__}")
    test = project.write("test_first.py", PYTHON_JOB + PYTHON_TEST)
    assert "1 passed" in project.run(python, "-m", "pytest", test)
    project.run(ROOT / ".cache/tools/bin/mypy", "--strict", "--python-executable", python, test)


def test_node(packages: Path, folder: Path, stack: ExitStack) -> None:
    project = Project(folder, stack, "node_modules/.bin")
    project.write("package.json", "{}")
    project.install("Node", packages)
    project.run("npm", "ci")
    version = project.run(launcher := project.programs / "waybill", "--version")
    project.write("noisy.cjs", 'console.log("loaded"); setInterval(() => {}, 1000);')
    for options in ("--input-type=module", "--require ./noisy.cjs", "--import ./noisy.cjs"):
        words = "env", f"NODE_OPTIONS={options}", launcher, "--version"
        assert command.run(*words, **project.context).strip() == version
    job = NODE_IMPORTS["mjs"] + NODE_JOB
    send = 'console.log(await (await shout.send({ word: "hello" })).result());'
    worker = project.write("worker.mjs", job + "await words.work();")
    project.first_job("node", worker, project.write("sender.mjs", job + send))

    application = project.write("app.mjs", job + "export { words };")
    assert "--processes" in project.run(runner := project.programs / "waybill-queue", "--help")
    server = project.start(launcher, *STANDALONE.split())
    project.variables["WAYBILL_ENDPOINT"] = json.loads(server.stdout.readline())["endpoint"]
    supervisor = project.start(runner, application, "--processes", 1, "--max-jobs", 1)
    assert project.run("node", "sender.mjs") == "HELLO"
    assert supervisor.wait(LIMIT_S) == 0

    for suffix, imports in NODE_IMPORTS.items():
        test = project.write(f"test.{suffix}", imports + NODE_JOB + NODE_TEST)
        assert project.run("node", test) == "1 HELLO"

    where = project.write("path.mjs", 'import { path } from "waybill-server"; console.log(path);')
    Path(project.run("node", where)).unlink()
    broken = command.attempt(project.programs / "waybill", "--version")
    assert broken.returncode == 1 and "install it beside waybill-server" in broken.stderr
