"""Go's usual checks of the library, the example service and the code of the manual."""

from pathlib import Path

import go_project
from go_project import LIBRARY, go
from harness import ROOT, command, installs

STATICCHECK = "honnef.co/go/tools/cmd/staticcheck@v0.8.2"


def test_the_format(folder):
    project = go_project.create(folder)
    gofmt = Path(go(LIBRARY, "env", "GOROOT").strip(), "bin/gofmt")
    assert command.run(gofmt, "-d", LIBRARY, project, ROOT / "bench/river") == ""


def test_vet():
    go(LIBRARY, "vet", "./...")


def test_staticcheck():
    def install(folder):
        go(folder, "install", STATICCHECK, GOBIN=str(folder))

    # It reads only the compiled packages of its own version of Go.
    version = go(LIBRARY, "env", "GOVERSION").split()[0]
    tools = installs.cached(f"{Path(STATICCHECK).name}-{version}", [], install)
    options = {"cwd": LIBRARY, "env": go_project.VARIABLES, "timeout": go_project.LIMIT_S}
    command.run(tools / "staticcheck", "-checks=all", "./...", **options)
