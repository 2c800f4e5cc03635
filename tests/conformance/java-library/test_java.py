"""The Java library: its own tests, and programs outside the checkout that use the built jar."""

import re
import signal
import tomllib
import zipfile
from pathlib import Path

import java_build
import pytest
from harness import ROOT, command
from java_page import FILES, STATEMENTS, Site, expected_output, write

HERE = Path(__file__).parent
PROGRAM = """
import dev.waybill.*;
import java.sql.Connection;
import java.time.*;
import java.util.List;
import org.slf4j.MDC;

public class Page {
  public static void main(String[] args) throws Exception {
    var dataSource = new org.postgresql.ds.PGSimpleDataSource();
    dataSource.setURL(args[0]);
    %s
  }
}"""
USERS = """users:
- {accessKey: shop, secretKey: "ü:secret", superUser: true}
"""


@pytest.fixture(scope="module")
def compiled(tmp_path_factory):
    """The command for the page's first program, the example service and some odd programs."""
    folder = tmp_path_factory.mktemp("java")
    first = write(folder, "Greetings.java", FILES["Greetings.java"])
    service = ROOT / "examples/service/Service.java"
    others = (HERE / f"{name}.java" for name in ("Exits", "Nested", "Starved"))
    return java_build.compile_into(folder, java_build.library_jars(), first, service, *others)


def test_the_librarys_own_tests(folder):
    # The build has fetched all but the test runner, which no other suite needs.
    java_build.install()
    words = [*java_build.MAVEN, "-f", java_build.copy_source(folder), "-pl", "queue", "test"]
    variables = java_build.maven_variables() | {"WAYBILL_SERVER_BINARY": str(command.WAYBILL)}
    command.run(*words, f"-DargLine={' '.join(java_build.QUICK_JVM)}", env=variables, timeout=500)
    reports = "".join(path.read_text() for path in folder.glob("**/surefire-reports/*.txt"))
    assert re.search(r"Tests run: [1-9]", reports)


@pytest.mark.xdist_group("java-programs")
def test_a_new_project_gets_its_first_result(site, compiled):
    output = command.run(*compiled, "Greetings", env=site.variables)
    assert output.splitlines() == expected_output(FILES["Greetings.java"]) == ["Hello, Ada"]


@pytest.mark.xdist_group("java-programs")
def test_a_pod_works_in_the_namespace_of_its_queue(site, compiled):
    command.run(*compiled, "Greetings", env=site.variables | {"WAYBILL_QUEUE": "test%another"})
    assert site.call("queues/test%25greetings")["counts"]["succeeded"] == 1
    with pytest.raises(LookupError):
        site.call("queues/greetings")


@pytest.mark.xdist_group("java-programs")
def test_users_and_tls(stack, folder, compiled):
    for name in ("server", "stranger"):
        words = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        words += f" -subj /CN={name} -addext subjectAltName=IP:127.0.0.1"
        command.run(*words.split(), "-keyout", f"{name}.key", "-out", f"{name}.crt", cwd=folder)
    settings = {"tlsCertPath": folder / "server.crt", "tlsKeyPath": folder / "server.key"}
    settings |= {"authenticationEnabled": True, "usersFilePath": write(folder, "users.yaml", USERS)}
    site = Site(stack, folder, **settings)
    site.variables |= {"WAYBILL_ACCESS_KEY": "shop", "WAYBILL_SECRET_KEY": "ü:secret"}
    site.variables |= {"WAYBILL_TLS_CA": str(folder / "server.crt"), "LC_ALL": "C.UTF-8"}
    assert command.run(*compiled, "Greetings", env=site.variables) == "Hello, Ada\n"

    refused = site.start(*compiled, "Service", WAYBILL_SECRET_KEY="wrong")
    assert refused.wait() == 1 and "RejectedException" in refused.log.read_text()
    wary = site.start(*compiled, "Service", WAYBILL_TLS_CA=str(folder / "stranger.crt"))
    wary.until("it names the remedy", lambda: "WAYBILL_TLS_CA" in wary.log.read_text())


@pytest.mark.xdist_group("java-programs")
def test_the_example_service_finishes_its_job_after_sigterm(site, compiled):
    worker = site.start(*compiled, "Service")
    assert site.reaches("clips", site.send("clips", "film", parts=3), "succeeded")["result"] == "3"
    assert site.read("queues/clips/schedules/clip")["cron"] == "0 3 * * *"
    job = site.send("clips", "clip", steps=15)
    worker.until("the clip begins", lambda: "1" in worker.lines("step "))
    worker.process.terminate()
    assert worker.wait() == 128 + signal.SIGTERM
    assert site.call(f"topics/clips/groups/clips/jobs/{job}")["state"] == "succeeded"


@pytest.mark.xdist_group("java-programs")
@pytest.mark.parametrize("is_draining", [False, True])
def test_a_job_that_calls_exit_fails_and_the_others_finish(site, compiled, is_draining):
    worker = site.start(*compiled, "Exits")
    other = site.send("exits", "outlast")
    culprit = site.send("exits", "exit")
    worker.until("both jobs begin", lambda: len(worker.lines("began ")) == 2)
    if is_draining:
        worker.process.terminate()
        worker.until("it drains", lambda: "finishes its running jobs" in worker.log.read_text())
    print(file=worker.process.stdin, flush=True)
    assert "System.exit" in site.reaches("exits", culprit, "failed")["error"]
    print(file=worker.process.stdin, flush=True)
    assert worker.wait() == (128 + signal.SIGTERM if is_draining else 3)
    assert site.reaches("exits", other, "succeeded")["attempts"] == 1


@pytest.mark.xdist_group("java-programs")
def test_a_process_at_its_limit_of_threads_holds_up_no_send_and_no_job(site, compiled):
    program = site.start(*compiled, "Starved")
    program.until("its own job runs", lambda: program.lines("holding "))
    print(file=program.process.stdin, flush=True)
    program.until("it has no more threads", lambda: program.lines("starved "))
    jobs = [site.send("starved", "hold") for _ in range(15)]
    program.until("the worker fails", lambda: "its jobs and stops" in program.log.read_text())
    print(file=program.process.stdin, flush=True)
    assert [site.reaches("starved", job, "succeeded")["attempts"] for job in jobs] == [1] * 15
    assert program.lines("= ") == ["WAITING", "OutOfMemoryError"]


@pytest.mark.xdist_group("java-programs")
def test_a_library_in_a_nested_class_loader_works_from_any_thread(site, compiled):
    *java, class_path = compiled
    classes = class_path.split(":")[0]
    output = command.run(*java, classes, "Nested", class_path, env=site.variables)
    assert output.splitlines() == ["1970-01-01T00:00:00Z", "the callback has the sender's loader"]


@pytest.mark.xdist_group("java-database")
def test_the_pages_statements(folder, site, database):
    jars = java_build.jdbc_jars()
    page = java_build.compile_into(folder, jars, write(folder, "Page.java", PROGRAM % STATEMENTS))
    variables = site.variables | {"WAYBILL_SERVER_BINARY": str(command.WAYBILL)}
    output = command.run(*page, "Page", database.secret()["jdbc-uri"], env=variables)
    assert output.splitlines() == expected_output(STATEMENTS)
    assert site.read("queues/videos/schedules/encode")["timezone"] == "Europe/Berlin"


def test_the_jar_has_the_releases_version_and_the_page_has_its_public_names():
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    [jar] = [
        path for path in java_build.library_jars() if path.name == f"waybill-queue-{version}.jar"
    ]
    with zipfile.ZipFile(jar) as archive:
        files = [name for name in archive.namelist() if name.endswith(".class")]
    listing = command.run("javap", "-public", "-cp", jar, *(name[:-6] for name in files))
    public = "".join(re.findall(r"(?ms)^public .*?^}", listing))
    names = set(re.findall(r"(\w+)\(", public)) - {"toString", "values", "valueOf"}
    # These are settings by their names in JSON, and the methods of lambdas and builders.
    text = java_build.PAGE.read_text() + (ROOT / "docs/queues.md").read_text() + " around build"
    assert len(names) > 50 and not [name for name in names if not re.search(rf"\b{name}", text)]
