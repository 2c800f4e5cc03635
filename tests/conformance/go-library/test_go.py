"""The Go library's own tests, its page and its example. The kit has the rules of all libraries."""

import json
import re
import shutil
import subprocess

import go_project
import minio
import postgres
import pytest
from go_project import BLOCKS, LIBRARY, PAGE, go
from harness import LIMIT_S, command, servers

pytestmark = pytest.mark.timeout(go_project.LIMIT_S)


@pytest.fixture
def endpoint(folder):
    settings = {"mappedFileSizeCommitLog": 16 << 20}
    with servers.standalone(folder, broker=settings) as banner:
        yield banner["endpoint"]


def printed_by(name):
    """Returns the output that the comments in a block of the page promise."""
    return "".join(f"{line}\n" for line in re.findall(r"Println\(.*\) +// (.*)", BLOCKS[name]))


def test_the_library_with_the_race_detector():
    go(LIBRARY, "test", "-race", "-count=1", "./...")


def test_the_page(folder):
    if not postgres.programs():
        pytest.skip(postgres.MISSING)
    with postgres.running(minio.memory_folder(2 * 10**9), shared_buffers="16MB") as cluster:
        variables = {"DATABASE_URL": cluster.secret()["uri"]}
        output = go(go_project.create(folder), "test", "-v", "-count=1", ".", **variables)
    assert printed_by("sending.go") in output and "--- PASS: TestFilm" in output


@pytest.mark.parametrize("source", ["checkout", "git"])
def test_a_new_project_gets_its_first_result(folder, endpoint, source):
    project = folder / "first"
    project.mkdir()
    (project / "main.go").write_text(BLOCKS["main.go"])
    go(project, "mod", "init", "first")
    script = re.search(r"(?s)```sh\n(.*?)```", PAGE)[1]
    # Nothing may come from the network, or from an earlier run.
    variables = {"GOPROXY": "off", "GOMODCACHE": str(folder / "modules")}
    variables |= {"GOFLAGS": "-modcacherw -buildvcs=false", "CHECKOUT": str(LIBRARY.parents[1])}
    if source == "git":
        repository = folder / "server-of-git/waybill"
        shutil.copytree(LIBRARY, repository / "clients/go")
        git = ["git", "-C", repository, "-c", "user.name=test", "-c", "user.email=test@localhost"]
        for words in ("init", "add .", "commit -m library", "tag clients/go/v0.5.0"):
            command.run(*git, *words.split())
        script = script.replace("$CHECKOUT/clients/go", "git.invalid/waybill.git/clients/go@v0.5.0")
        variables |= {
            "GOPRIVATE": "git.invalid",
            "GIT_ALLOW_PROTOCOL": "file:https",
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"url.file://{repository.parent}/.insteadOf",
            "GIT_CONFIG_VALUE_0": "https://git.invalid/",
        }
    command.run("sh", "-ec", script, cwd=project, env=variables)
    assert go(project, "run", ".", WAYBILL_ENDPOINT=endpoint, **variables) == printed_by("main.go")


def test_the_service_resumes_a_clip_after_a_kill_and_joins_a_film(stack, folder, endpoint):
    go(go_project.create(folder), "build", "-o", folder / "service", "./service")
    variables = {"WAYBILL_ENDPOINT": endpoint}

    def start():
        process = command.running(folder / "service", env=variables, stderr=subprocess.PIPE)
        worker = stack.enter_context(process)
        return worker, (line.split()[-1] for line in worker.stderr if " step " in line)

    def call(path, fields=None):
        body = None if fields is None else json.dumps(fields)
        status, response = servers.fetch(endpoint, f"/v1/{path}", body)
        assert status == 200, response
        return json.loads(response)

    def result(job):
        path = f"topics/clips/groups/clips/jobs/{job['messageId']}?waitMs={LIMIT_S * 900}"
        return call(path).get("result")

    worker, steps = start()
    assert any("works on a queue" in line for line in worker.stderr)
    assert call("queues/clips/schedules/clip")["cron"] == "0 3 * * *"
    # It is too long to end before the kill.
    clip = call("topics/clips/messages", {"tag": "clip", "body": {"steps": 10_000}})
    assert "3" in steps
    worker.kill()
    worker, steps = start()
    assert int(next(steps)) >= 3
    call(f"topics/clips/groups/clips/jobs/{clip['messageId']}/cancel", {})
    assert result(call("topics/clips/messages", {"tag": "film", "body": {"parts": 3}})) == "3"
    worker.terminate()
    assert worker.wait(LIMIT_S) == 0
