"""A Go module with the code of docs/go.md and of the example service."""

import re
import shutil
from pathlib import Path

from harness import ROOT, command, needs

LIBRARY = ROOT / "clients/go"
PAGE = (ROOT / "docs/go.md").read_text()
BLOCKS = dict(re.findall(r"(?s)```go\n// (\S+)\n(.*?)```", PAGE))
# The page leaves out the imports of all but its first block.
IMPORTS = """
    context database/sql errors fmt log/slog os os/signal slices syscall testing time
    go.opentelemetry.io/otel go.opentelemetry.io/otel/propagation
    waybill.dev/waybill waybill.dev/waybill/waybilltest
""".split()
LIMIT_S = 900
VARIABLES = {"GOFLAGS": "-buildvcs=false", "WAYBILL_SERVER_BINARY": str(command.WAYBILL)}


def go(folder, *words, **variables):
    needs.programs("go")
    return command.run("go", *words, cwd=folder, env=VARIABLES | variables, timeout=LIMIT_S)


def with_imports(code):
    if code.startswith("package "):
        return code
    used = [path for path in IMPORTS if re.search(rf"\b{path.split('/')[-1]}\.[A-Z]", code)]
    return "package main\n\n" + "".join(f'import "{path}"\n' for path in used) + f"\n{code}"


def create(folder):
    """Returns the module's folder."""
    assert len(BLOCKS) == PAGE.count("```go"), "each block begins with the name of its file"
    project = shutil.copytree(Path(__file__).with_name("project"), folder / "project")
    for name, code in BLOCKS.items():
        (project / name).write_text(with_imports(code))
    (project / "service").mkdir()
    shutil.copy(ROOT / "examples/service/service.go", project / "service")
    go(project, "mod", "edit", f"-replace=waybill.dev/waybill={LIBRARY}")
    return project
