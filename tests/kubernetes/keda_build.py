"""Builds KEDA's operator and metrics server from its Go module, into .cache/keda."""

import hashlib
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

HERE = Path(__file__).resolve().parent
FOLDER = HERE.parents[1] / ".cache/keda"
KUBERNETES = HERE / "cluster/programs"
MODULE = "github.com/kedacore/keda/v2@v2.21.0"
CHECKSUM = "h1:R6z2HZvstK4RLUMxroNACzBj74xGxt3kG59b5Xc+Xps="


def go(*words: str) -> str:
    environment = os.environ | {"CGO_ENABLED": "0", "GOGC": "400"}
    return subprocess.check_output(["go", *words], cwd=FOLDER, env=environment, text=True)


def unpack() -> None:
    shutil.rmtree(FOLDER, ignore_errors=True)
    FOLDER.mkdir(parents=True)
    found = json.loads(go("mod", "download", "-json", MODULE))
    if found["Sum"] != CHECKSUM:
        raise OSError(f"{MODULE} has the checksum {found['Sum']}, not {CHECKSUM}")
    shutil.copytree(found["Dir"], FOLDER, dirs_exist_ok=True)
    subprocess.check_call(["chmod", "-R", "u+w", FOLDER])


def cut(file: Path, opening: str, instead: str = "") -> None:
    """Replaces the first block of Go whose first line contains `opening`."""
    lines = file.read_text().splitlines()
    first = next(number for number, line in enumerate(lines) if opening in line)
    last = first
    if lines[first].endswith("{"):
        last = lines.index("\t" * lines[first].count("\t") + "}", first)
    file.write_text("\n".join([*lines[:first], instead, *lines[last + 1 :], ""]))


def leave_out_other_systems(source: Path) -> None:
    """Their libraries are most of KEDA's build. The code that scales stays as it is."""
    for file in source.glob("scalers/*.go"):
        if file.stem not in ("scaler", "external_scaler"):
            file.unlink()
    with (source / "scalers/scaler.go").open("a") as shared:
        shared.write('const externalMetricType = "External"\n')
    cut(
        source / "scaling/scalers_builder.go",
        "switch triggerType",
        'if triggerType == "external" { return scalers.NewExternalScaler(config) }\n'
        'if triggerType == "external-push" { return scalers.NewExternalPushScaler(config) }\n'
        'return nil, fmt.Errorf("this build has no scaler %s", triggerType)',
    )
    for file in [*source.glob("scaling/resolver/*.go"), *source.glob("eventemitter/*.go")]:
        if file.name.startswith(("aws_", "azure_", "gcp_")):
            file.unlink()
    resolvers = source / "scaling/resolver/scale_resolvers.go"
    cut(resolvers, "pkg/scalers/azure")
    for vault in ("AzureKeyVault", "AzureServicePrincipal", "GCPSecretManager", "AwsSecretManager"):
        cut(resolvers, f"if triggerAuthSpec.{vault} != nil")
    emitter = source / "eventemitter/eventemitter.go"
    cut(emitter, "if spec.Destination.AzureEventGridTopic", "_, _ = authParams, podIdentity")


def libraries(folder: Path) -> dict[str, str]:
    return dict(re.findall(r"^\t(\S+) (v\S+)", (folder / "go.mod").read_text(), re.MULTILINE))


def share_libraries() -> None:
    """Takes the versions of `cluster/build`, so that Go compiles them once for both."""
    ours = libraries(KUBERNETES)
    # OpenTelemetry's modules fit each other only within one release.
    telemetry = "go.opentelemetry.io/otel"
    exporter = "exporters/otlp/otlpmetric/otlpmetric"
    for part in ("sdk/metric", f"{exporter}grpc", f"{exporter}http"):
        ours[f"{telemetry}/{part}"] = ours[f"{telemetry}/sdk"]
    # Two details of KEDA's own metrics need newer libraries.
    collector = FOLDER / "pkg/metricscollector"
    cut(collector / "opentelemetry.go", "otel/semconv", f'semconv "{telemetry}/semconv/v1.40.0"')
    cut(collector / "prommetrics.go", "WithClientContextLabels")
    shared = sorted(ours.keys() & libraries(FOLDER).keys())
    go("mod", "edit", *(f"-replace={name}={name}@{ours[name]}" for name in shared))
    with (FOLDER / "go.sum").open("a") as checksums:
        checksums.write((KUBERNETES / "go.sum").read_text())


def build() -> None:
    """Puts the programs into bin/ of the source, unless they are there."""
    recipe = Path(__file__).read_bytes() + (KUBERNETES / "go.sum").read_bytes()
    stamp = FOLDER / f"built-from-{hashlib.sha256(recipe).hexdigest()}"
    if stamp.exists():
        return
    print(f"e2e: building {MODULE}", flush=True)
    unpack()
    leave_out_other_systems(FOLDER / "pkg")
    share_libraries()
    flags = ["-mod=mod", "-buildvcs=false", "-gcflags=all=-dwarf=false", "-ldflags=-s -w"]
    go("build", *flags, "-o", "bin/", "./cmd/operator", "./cmd/adapter")
    stamp.touch()
