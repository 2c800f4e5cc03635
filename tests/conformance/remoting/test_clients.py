"""RocketMQ's published remoting clients. Their checks are written in the clients' languages.

A client's program runs its selected checks side by side, and prints `ok` or `FAILED` for each.
"""

import functools
import re

import cluster
import packages
import pytest
from harness import command, needs
from harness.fixtures import scratch, selected

JAVA = {
    "java4": ["Checks", "Scene", "Rights"],
    "java5": ["Checks5", "Checks", "Scene", "Rights"],
    "spring": ["SpringChecks"],
    "flink": ["Flink", "Scene"],
    "readers": ["Readers", "Scene"],
}
# Where a program names its checks. One that it reports, but that is not found here, is an error.
NAMES = {
    "java4": ("java/Checks.java", r'all\.put\("([\w-]+)"'),
    "java5": ("java/Checks*.java", r'all\.put\("([\w-]+)"'),
    "flink": ("java/Flink.java", r'all\.put\("([\w-]+)"'),
    "readers": ("java/Readers.java", r"(?m)^ +([a-z]+),$"),
    "go": ("go/main.go", r'checks\["([\w-]+)"\] ='),
    "spring": ("java/SpringChecks.java", r'report\(label \+ "-([\w-]+)"'),
    "pypi": ("python/checks.py", r"def (\w+)\(producer"),
}
SOAK = {"spring", "pypi", "readers"}
# A Spring application or a C++ client has one name server.
ONE_DOOR = {"spring", "pypi"}
LIMIT_S = 400


def checks(client, server):
    """Returns CLIENT-DOOR-CHECK for each check of a client at this kind of server."""
    files, pattern = NAMES[client]
    source = "".join(path.read_text() for path in sorted(packages.HERE.glob(files)))
    names, doors = re.findall(pattern, source), cluster.DOORS
    assert names, f"{files} names no check"
    if client == "readers":
        company = ["alone", *(f"behind-{kind}" for kind in names)]
        names = [f"{kind}-{other}" for kind in names for other in company]
    if server == "apache":
        names, doors = [name for name in names if name != "rights"], ["apache"]
    elif (client, server) == ("pypi", "cluster"):
        # This client names no broker in its requests.
        doors = ["broker"]
    return [f"{client}-{door}-{name}" for door in doors for name in names]


def pytest_generate_tests(metafunc):
    cases = []
    for client in NAMES:
        marks = [pytest.mark.xdist_group(client)] + [pytest.mark.soak] * (client in SOAK)
        names = checks(client, metafunc.config.option.server)
        cases += [pytest.param(name, marks=marks) for name in names]
    metafunc.parametrize("name", cases)


def install(client, folder):
    """Returns the command of a client's program."""
    if client in JAVA:
        needs.programs(*needs.JAVA)
        return packages.java("java5" if client == "readers" else client, JAVA[client], folder)
    if client == "go":
        needs.programs("go")
        return packages.go()
    return packages.pypi()


def run(client, server, folder, known, wanted):
    """Returns the line of each check by its name, and how the program itself has failed."""
    program = ["timeout", "--foreground", "-s", "KILL", LIMIT_S, *install(client, folder)]
    labels = {f"{client}-{name.split('-')[1]}" for name in wanted}
    # A consumer finds only topics that exist.
    topics = {"go": known, "pypi": known, "spring": labels | {f"{it}-ask" for it in labels}}
    for topic in topics.get(client, []):
        cluster.create_topic(server, topic)
    first = next(iter(server.name_servers.values()))
    doors = [f"{it}={server.name_servers[it.split('-')[1]]}" for it in sorted(labels)]
    # Without an address, a client would look for its name server on the internet.
    variables = {"NAMESRV_ADDR": first, "HOME": str(folder), "LEFT_OUT": " ".join(known - wanted)}
    if "apache" not in server.name_servers:
        variables["GUARDED"] = "1"
    lines, problems = {}, []
    for arguments in [[door] for door in doors] if client in ONE_DOOR else [doors]:
        done = command.attempt(*program, first, *arguments, env=variables, timeout=None)
        with open(folder / f"{client}.err", "a") as log:
            log.write(done.stderr)
        lines |= {it[1]: it[0] for it in re.finditer(r"(?m)^(?:ok|FAILED) ([\w-]+).*", done.stdout)}
        if done.returncode:
            problems.append(f"{client} ended with {done.returncode}: {done.stderr[-1000:]}")
    return lines, problems + [f"NAMES does not find {name}" for name in lines.keys() - known]


@pytest.fixture(scope="module")
def report_of(request, server):
    """Runs a client's program when the first of its checks asks for it."""

    @functools.cache
    def report(client):
        known = set(checks(client, request.config.option.server))
        return run(client, server, folder, known, known & set(selected(request, "name")))

    with scratch(request) as folder:
        yield report


def test_client(report_of, name):
    lines, problems = report_of(name.split("-")[0])
    assert not problems, "\n".join(problems)
    if not (line := lines.get(name, "the program did not report it")).startswith("ok "):
        pytest.fail(line, pytrace=False)
