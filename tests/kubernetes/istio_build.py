"""Builds Istio's injector from its Go module, into .cache/istio, and runs it."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

from keda_build import KUBERNETES, libraries

HERE = Path(__file__).resolve().parent
FOLDER = HERE.parents[1] / ".cache/istio"
MODULE = "istio.io/istio@v0.0.0-20260827124520-eed52ebb66ad"
CHECKSUM = "h1:ui9TJjRMAV/hb5ehQaZDq7IUGxuQP6dra9lapT/VjHI="


def run(*words: str | Path, text: str | None = None) -> str:
    variables = os.environ | {"CGO_ENABLED": "0", "GOGC": "400", "ENABLE_NATIVE_SIDECARS": "true"}
    return subprocess.check_output(words, cwd=FOLDER, env=variables, input=text, text=True)


def build() -> None:
    """Go's cache makes a second build quick."""
    shutil.rmtree(FOLDER, ignore_errors=True)
    shutil.copytree(HERE / "istio", FOLDER / "injector")
    found = json.loads(run("go", "mod", "download", "-json", MODULE))
    if found["Sum"] != CHECKSUM:
        raise OSError(f"{MODULE} has the checksum {found['Sum']}, not {CHECKSUM}")
    shutil.copytree(found["Dir"], FOLDER, dirs_exist_ok=True)
    run("chmod", "-R", "u+w", ".")
    # Go then compiles these libraries once, for KEDA too. The others fit only their own release.
    ours = libraries(KUBERNETES)
    shared = ours.keys() & libraries(FOLDER).keys()
    shared = {name for name in shared if "opentelemetry" not in name and "cel" not in name}
    run("go", "mod", "edit", *(f"-replace={name}={name}@{ours[name]}" for name in shared))
    with (FOLDER / "go.sum").open("a") as checksums:
        checksums.write((KUBERNETES / "go.sum").read_text())
    flags = ["-mod=mod", "-buildvcs=false", "-gcflags=all=-dwarf=false", "-ldflags=-s -w"]
    run("go", "build", *flags, "-o", "bin/", "./injector")


def inject(spec: dict[str, Any]) -> dict[str, Any]:
    """Returns the spec of a pod as Istio changes it, with the defaults of its chart."""
    chart = FOLDER / "manifests/charts/istio-control/istio-discovery"
    only = "--show-only=templates/istiod-injector-configmap.yaml"
    rendered = run(HERE / "cluster/helm", "template", chart, only)
    words = ["create", "--dry-run=client", "--filename=-", "--output=json"]
    settings = json.loads(run(HERE / "cluster/kubectl", *words, text=rendered))["data"]
    for name in ("config", "values"):
        (FOLDER / "bin" / name).write_text(settings[name])
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}, "spec": spec}
    injected = run(FOLDER / "bin/injector", "bin/config", "bin/values", text=json.dumps(pod))
    return dict(json.loads(injected)["spec"])
