"""The guide, the example, the types and the fixture, as a newcomer meets them."""

import contextlib
import gzip
import http.server
import json
import re
import socket
import sqlite3
import subprocess
import sys
import threading

import pytest
import waybill.testing
from harness import ROOT, command, servers
from harness.waiting import until
from support import SOURCE

REFERENCE = ROOT / "docs/python.md"
PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/guide/*.md")), REFERENCE]
MISTAKES = """
import waybill
from videos import encode, videos

@videos.job(name="other")
async def count(job: waybill.Job, *, text: str) -> int:
    number: int = await (await count.asend(text=text)).aresult() + await count(job, text=text)
    count.send(text)  # wrong
    text = (await job.agather("all", [count.call(text=text)]))[0].result()  # wrong
    return number

encode.send(17)  # wrong
encode.send()  # wrong
encode.options(priority=1).send("a", width=1)  # wrong
encode.options(prio=1)  # wrong
encode.call("a", "b")  # wrong
size: int = encode.get("id").result()  # wrong
videos.job(len)  # wrong
"""


def write_blocks(folder):
    """Yields a file for each block of the pages. A first comment names a module."""
    for page in PAGES:
        for index, code in enumerate(re.findall(r"```python\n(.*?)```", page.read_text(), re.S)):
            name = re.match(r"# (\w+\.py)", code)
            file = folder / (name[1] if name else f"{page.stem}-{index}.py")
            file.write_text(code)
            yield file


def test_the_guide_runs(site):
    site.variables["WAYBILL_SERVER_BINARY"] = str(command.WAYBILL)
    site.variables["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    blocks = {file: file.read_text() for file in write_blocks(site.folder)}
    workers = {file: site.start(file) for file, code in blocks.items() if "__main__" in code}
    for file, code in blocks.items():
        if file.name.startswith("test_"):
            assert "2 passed" in site.python("-m", "pytest", "-p", "waybill._fixture", file)
        elif file not in workers:
            output = site.python(file).splitlines()
            if expected := re.findall(r"print\(.*\)  +# (.*)", code):
                assert output == expected, file.name
    schedule = "/v1/queues/reports/schedules/report"
    until("the schedule is stored", lambda: servers.fetch(site.endpoint, schedule)[0] == 200)


def test_mypy_accepts_the_guide_and_finds_wrong_arguments(tmp_path):
    (tmp_path / "mistakes.py").write_text(MISTAKES)
    files = ["mistakes.py", *write_blocks(tmp_path)]
    mypy = [sys.executable, "-m", "mypy", "--strict", "--cache-dir", ROOT / ".cache/mypy-guide"]
    output = command.run(*mypy, *files, code=1, cwd=tmp_path, env={"MYPYPATH": str(SOURCE)})
    lines = enumerate(MISTAKES.split("\n"), 1)
    wrong = {f"mistakes.py:{number}" for number, line in lines if line.endswith("# wrong")}
    assert set(re.findall(r"^(\S+): error", output, re.MULTILINE)) == wrong, output


def test_the_reference_has_every_public_name():
    text = REFERENCE.read_text()
    classes = [getattr(waybill, name) for name in waybill.__all__]
    members = [name for it in classes for name in vars(it) if not name.startswith("_")]
    assert not [it for it in waybill.__all__ + members if not re.search(rf"[`.]{it}\b", text)]


def test_the_example_service(site):
    folder = ROOT / "examples/service"
    site.variables["PYTHONPATH"] += f":{folder}"
    worker = site.start(folder / "service.py", stdout=subprocess.PIPE)
    site.python("-c", "from service import film; assert film.send(3).result() == 3")
    worker.terminate()
    assert (worker.stdout.read(), worker.wait()) == ("model loaded\n", 0)


def test_the_example_shop(site):
    events = []

    class Sentry(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            envelope = gzip.decompress(self.rfile.read(int(self.headers["Content-Length"])))
            events.extend(item for item in map(json.loads, envelope.splitlines()) if "user" in item)
            self.send_response(200)
            self.end_headers()

    sentry = site.stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Sentry))
    threading.Thread(target=sentry.serve_forever, daemon=True).start()
    site.stack.callback(sentry.shutdown)
    site.variables["SENTRY_DSN"] = f"http://key@127.0.0.1:{sentry.server_port}/1"
    site.variables["no_proxy"] = "127.0.0.1"
    site.variables["PYTHONPATH"] += f":{ROOT / 'examples/shop'}"
    charge = site.queue("payments", retries=3).job(name="charge")(lambda job, cents, user: None)
    paid = charge.options(metadata={"request": "r-17"}).send(17, "ann")
    charge.send(-1, "bob")
    log = site.python("-m", "waybill", "shop", "--processes=4", "--max-jobs=3")
    assert paid.result(0) == 17 and re.search(r"sending a receipt.*request\W+r-17", log)
    (event,) = events
    assert event["user"]["id"] == "bob" and event["exception"]["values"][-1]["type"] == "Fail"
    with contextlib.closing(sqlite3.connect(site.folder / "shop.db")) as database:
        assert database.execute("select * from charges").fetchall() == [(17,)]


def test_a_test_server_ends_with_its_parent(site):
    site.variables["WAYBILL_SERVER_BINARY"] = str(command.WAYBILL)
    code = "import time, waybill.testing as t\nwith t.server() as at: print(at); time.sleep(600)"
    parent = site.start("-uc", code, stdout=subprocess.PIPE)
    host, port = parent.stdout.readline().split(":")

    def is_open():
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0

    assert is_open()
    parent.kill()
    until("the server ends", lambda: not is_open())


def test_a_missing_server_program_is_explained(monkeypatch, tmp_path):
    monkeypatch.setenv("WAYBILL_SERVER_BINARY", str(tmp_path / "absent"))
    with pytest.raises(waybill.Error, match="install waybill-server"), waybill.testing.server():
        pass
