"""Runs a script line by line, and compares its answers with the recorded ones."""

import json
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

from harness import needs

HERE = Path(__file__).resolve().parent
SCRIPTS = sorted((HERE / "scripts").glob("*.sh"))
RECORDED = HERE / "recorded"
LIMIT_S = 300
# Keys whose values differ from run to run, or are sentences for people. Only their types count.
VARYING_KEYS = set(
    "receiptHandle recallHandle position offsetMessageId holder bytes copiedBytes diskPercent "
    "attention message sentence remedy alarm worker delivery cursor".split()
)
VARYING_TEXT = re.compile(r"\b01[0-9A-F]{32}\b|\b[0-9a-f]{16}\b|\d{4}-\d\d-\d\dT[\d:.]+Z")
ERROR_KIND = re.compile(r'^\{"error":\{"kind":"(\w+)"', re.M)
TIMES_MS = range(10**12, 10**13)


def record_of(script: Path) -> Path:
    """Returns the file with the recorded answers to a script."""
    return RECORDED / f"{script.stem}.jsonl"


def read_lines(path: Path) -> list[dict]:
    """Reads a JSON object from each line."""
    return [json.loads(line) for line in path.read_text().splitlines()]


def write_lines(path: Path, objects: list[dict]) -> None:
    """Writes a JSON object to each line."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("".join(json.dumps(it, separators=(",", ":")) + "\n" for it in objects))


def masked(value: object, key: str = "") -> object:
    """Replaces ids, times and their like by placeholders."""
    if isinstance(value, dict):
        return {name: masked(part, name) for name, part in value.items()}
    if key in VARYING_KEYS:
        return f"<{type(value).__name__}>"
    if isinstance(value, list):
        return [masked(part) for part in value]
    if isinstance(value, int) and value in TIMES_MS:
        return "<time>"
    return VARYING_TEXT.sub("<varies>", value) if isinstance(value, str) else value


def parsed(output: str) -> object:
    """Returns the JSON values of an output, or else its text."""
    values, rest = [], output
    try:
        while rest := rest.strip():
            value, end = json.JSONDecoder().raw_decode(rest)
            values, rest = [*values, value], rest[end:]
    except json.JSONDecodeError:
        return output
    return values


def play(script: Path, programs: Path, folder: Path) -> list[dict]:
    """Returns each line with its exit code and output. `folder` keeps the errors and logs."""
    needs.programs("curl", "script")
    lines = [line for line in script.read_text().splitlines() if not line.startswith("#")]
    steps = [f"{{ {it}\n}} >{n}.out 2>{n}.log; echo $? >{n}.exit" for n, it in enumerate(lines)]
    subprocess.run(
        [*needs.isolation(), "bash", "-c", "\n".join([(HERE / "prelude.sh").read_text(), *steps])],
        cwd=folder,
        env={"PATH": f"{programs.resolve()}:{os.environ['PATH']}", "HOME": str(folder)},
        stdin=subprocess.DEVNULL,
        timeout=LIMIT_S,
        check=True,
    )
    return [
        {
            "line": line,
            "exit": int((folder / f"{n}.exit").read_text()),
            "errors": ERROR_KIND.findall((folder / f"{n}.log").read_text()),
            "output": masked(parsed((folder / f"{n}.out").read_text().replace(str(folder), "."))),
        }
        for n, line in enumerate(lines)
    ]


def differences(then: object, now: object, path: str = "") -> Iterator[str]:
    """Describes what a reader of `then` would miss in `now`. An object may gain keys."""
    if isinstance(then, dict) and isinstance(now, dict):
        for key, value in then.items():
            yield from differences(value, now.get(key, "<missing>"), f"{path}.{key}")
    elif isinstance(then, list) and isinstance(now, list) and len(then) == len(now):
        for index, pair in enumerate(zip(then, now, strict=True)):
            yield from differences(*pair, f"{path}[{index}]")
    elif then != now or type(then) is not type(now):
        yield f"{path} was {then!r:.300}, is {now!r:.300}"


def broken(recorded: list[dict], answers: list[dict]) -> list[str]:
    """Describes the lines whose answers differ."""
    if [one["line"] for one in recorded] != [one["line"] for one in answers]:
        return ["the script has changed: record it again"]
    pairs = zip(recorded, answers, strict=True)
    return [f"{then['line']}: {found}" for then, now in pairs for found in differences(then, now)]
