"""Which files a stage depends on, and their hash.

A stage that is wrongly not repeated hides a fault, so three rules cover a forgotten input:

- A stage that names no folders depends on every file.
- A file outside `PARTS` is an input of every stage.
- What the code in a stage's folders imports or quotes is an input too: a path or a program.
"""

import configparser
import dataclasses
import fnmatch
import functools
import hashlib
import json
import os
import posixpath
import re
import subprocess
import tomllib
from collections.abc import Iterable
from pathlib import Path

from stages import Stage

# These files and folders concern only the stages that name them.
PARTS = """
    *.md docs examples charts crds bench clients/go clients/python clients/typescript
    clients/java tests/conformance/java-library
    broker sidecar waybill operator crates .config clippy.toml deny.toml rustfmt.toml ruff.toml
    tests/alerts tests/formats tests/fuzz tests/kubernetes tests/release tests/sim tests/transcripts
    tests/conformance/test_*.py tests/conformance/celery-app tests/conformance/console
    tests/conformance/contract tests/conformance/differential tests/conformance/django-tasks
    tests/conformance/failures tests/conformance/interop tests/conformance/jobs-http
    tests/conformance/mixes tests/conformance/objects tests/conformance/postgres
    tests/conformance/go-library tests/conformance/outbox
    tests/conformance/remoting tests/conformance/slots tests/conformance/tools
    scripts/check scripts/lint scripts/rules scripts/unchecked.txt scripts/demo
    scripts/test scripts/runner scripts/soak.py scripts/selftests
""".split()
IN_PARTS = re.compile("|".join(fnmatch.translate(f"{part}/*") for part in PARTS))
# Soak stages write it, and would outdate each other.
SOAK_RECORD = "tests/soak.tsv"
# Stages run its code. Its figures are measured after the soak, and must not make that due again.
FRONT_PAGE = "README.md"
# A code block, or else a line of prose: one that is no heading and no comment.
BLOCK_OR_PROSE = re.compile(r"(^```.*?^```\n)|^(?!#|<!--)[^\n]+\n", re.MULTILINE | re.DOTALL)

CODE_SUFFIXES = {"", ".py", ".rs", ".ts", ".js", ".mjs", ".sh", ".go", ".java"}
QUOTED_PATH = re.compile(r"""(ROOT / "|["'}])([\w./-]+)(?=["':])""")
IMPORT = re.compile(r"^\s*(?:from|import) (\w+)", re.MULTILINE)
QUOTED_PROGRAM = re.compile(r"""["'/](waybill-[a-z]+)["' ]""")
COMPILED_IN = re.compile(r'(?:include\w*!\(|#\[path = )\s*"([^"]+)"')


def is_shared(path: str) -> bool:
    """Whether the file or folder is an input of every stage."""
    return not IN_PARTS.match(f"{path}/")


@dataclasses.dataclass(frozen=True)
class File:
    """What matters of a file."""

    content: bytes
    is_executable: bool = False

    @functools.cached_property
    def digest(self) -> str:
        """Returns the hash of content and mode."""
        return hashlib.sha256(self.content).hexdigest() + "x" * self.is_executable


def read_files(root: Path) -> dict[str, File]:
    """Returns the files that git tracks, or would. Without git, there are none."""
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    files = {}
    try:
        listed = subprocess.run(command, cwd=root, capture_output=True, check=True).stdout
        for name in map(os.fsdecode, listed.split(b"\0")):
            if (path := root / name).is_file() and name != SOAK_RECORD:
                files[name] = File(path.read_bytes(), os.access(path, os.X_OK))
    except (OSError, subprocess.CalledProcessError):
        return {}
    return files


class UnknownInputError(Exception):
    """A stage names a program or a folder that the checkout does not have."""


class Tree:
    """The files of a checkout at one moment. Paths are relative to `root`."""

    def __init__(self, root: Path, files: dict[str, File] | None = None) -> None:
        self.root = root
        self.files = read_files(root) if files is None else files
        self.shared = set(filter(is_shared, self.files))
        self.pages = [path for path in self.files if path.endswith(".md")]
        # Many stages ask the same questions, so the answers are kept.
        self.mentions: dict[str, set[str]] = {}
        self.programs: dict[str, set[str]] = {}
        self.built_from: dict[frozenset[str], set[str]] = {}
        # The files at each path, be it a file or a folder.
        self.below: dict[str, set[str]] = {}
        for path in self.files:
            self.below[path] = {path}
            # No check reads the README of a folder without naming it.
            if not path.endswith(".md") or path.startswith("docs/"):
                folder = path
                while folder := posixpath.dirname(folder):
                    self.below.setdefault(folder, set()).add(path)

    def text(self, path: str) -> str:
        """Returns the content of a file."""
        return self.files[path].content.decode(errors="replace")

    def files_at(self, places: Iterable[str]) -> set[str]:
        """Returns these files, and the files in these folders. It ignores other words."""
        return {path for place in places for path in self.below.get(place, ())}

    @functools.cached_property
    def manifests(self) -> dict[str, str]:
        """Returns the path of each Cargo.toml in the workspace, by the name of its crate."""
        members = tomllib.loads(self.text("Cargo.toml"))["workspace"]["members"]
        patterns = [f"{member}/Cargo.toml" for member in members]
        paths = [path for pattern in patterns for path in fnmatch.filter(self.files, pattern)]
        return {tomllib.loads(self.text(path))["package"]["name"]: path for path in paths}

    def sources(self, programs: Iterable[str]) -> set[str]:
        """Returns the files from which these programs are built."""
        found: set[str] = set()
        crates = list(dict.fromkeys(programs))
        for crate in crates:
            if crate not in self.manifests:
                raise UnknownInputError(f"no crate is named {crate}")
            # One crate's manifest can turn on a feature of a library that all of them share.
            found.update(self.manifests.values())
            manifest = tomllib.loads(self.text(self.manifests[crate]))
            for table in (manifest, *manifest.get("target", {}).values()):
                used = {*table.get("dependencies", {}), *table.get("build-dependencies", {})}
                crates += sorted(used.intersection(self.manifests).difference(crates))
            folder = posixpath.dirname(self.manifests[crate])
            found |= self.files_at([folder]) - self.files_at([f"{folder}/tests"])
        for path in [path for path in found if path.endswith(".rs")]:
            found |= self.files_at(beside(path, name) for name in self.compiled_in(path))
        return found

    def compiled_in(self, path: str) -> list[str]:
        """Returns the relative paths of the files that a Rust file includes."""
        content = self.files[path].content
        if b"include" not in content and b"#[path" not in content:
            return []
        return COMPILED_IN.findall(self.text(path))

    @functools.cached_property
    def import_roots(self) -> list[str]:
        """Returns the folders from which the suites import each other's modules."""
        settings = configparser.ConfigParser()
        if "pytest.ini" in self.files:
            settings.read_string(self.text("pytest.ini"))
        return settings.get("pytest", "pythonpath", fallback="").split()

    def mentioned(self, path: str) -> set[str]:
        """Returns the files that a file of code imports, or names by a quoted path."""
        if path not in self.mentions:
            is_code = posixpath.splitext(path)[1] in CODE_SUFFIXES
            text = self.text(path) if is_code else ""
            self.mentions[path] = self.files_at([*self.quoted(path, text), *self.imported(text)])
        return self.mentions[path]

    def quoted_programs(self, path: str) -> set[str]:
        """Returns the programs that a script may start."""
        if path not in self.programs:
            is_script = posixpath.splitext(path)[1] in CODE_SUFFIXES - {".rs"}
            names = set(QUOTED_PROGRAM.findall(self.text(path))) if is_script else set()
            self.programs[path] = {name for name in names if name in self.manifests}
        return self.programs[path]

    def quoted(self, path: str, text: str) -> list[str]:
        """Returns all that the quoted paths in a file could mean."""
        places = []
        # A program's messages name pages too. Its unit tests reach them only from their crate.
        is_program = path.endswith(".rs") and "/src/" in path
        for opening, quoted in set(QUOTED_PATH.findall(text.replace('" / "', "/"))):
            if is_program and "../" not in quoted:
                continue
            # Git does not track a built library, so its sources stand for it.
            quoted = re.sub(r"/dist(/.*)?$", "/src", quoted)
            from_root = re.sub(r"^(\.*/)+", "", quoted).rstrip("/")
            # A bare word such as "operator" is seldom the folder.
            if "/" not in from_root and "." not in from_root and not opening.startswith("ROOT"):
                continue
            places += [from_root, beside(path, quoted)]
            # The folder of a page is often in a variable.
            if from_root.endswith(".md") and from_root != "README.md":
                places += [page for page in self.pages if page.endswith(f"/{from_root}")]
        # A folder above the file, or one of shared tools, is only the beginning of other paths.
        places = [place for place in places if not path.startswith(f"{place}/")]
        return [place for place in places if not is_shared(place)]

    def imported(self, text: str) -> list[str]:
        """Returns the packages and modules that Python code may import from other suites."""
        places = []
        for name in set(IMPORT.findall(text)):
            for root in self.import_roots:
                if f"{root}/{name}/__init__.py" in self.files:
                    places.append(f"{root}/{name}")
                elif f"{root}/{name}.py" in self.files:
                    # A suite's module reads the programs and tables beside it.
                    places.append(f"{root}/{name}.py" if is_shared(root) else root)
        return places

    def inputs(self, stage: Stage) -> set[str]:
        """Returns the files that the result of a stage depends on."""
        if stage.folders is None:
            return set(self.files)
        if missing := [folder for folder in stage.folders if folder not in self.below]:
            raise UnknownInputError(f"nothing is at {', '.join(missing)}")
        found: set[str] = set()
        new = self.files_at(stage.folders)
        while new:
            found |= new
            mentioned = {other for path in new for other in self.mentioned(path)}
            # The shared tools mention nearly everything, for the few stages that use that part.
            new = mentioned - found - self.shared
        programs = set(stage.programs)
        # Without a build, a stage can only speak of a program.
        if "build" in stage.needs:
            programs.update(*(self.quoted_programs(path) for path in found))
        if (key := frozenset(programs)) not in self.built_from:
            self.built_from[key] = self.sources(programs)
        return found | self.shared | self.built_from[key]

    def digest(self, path: str, stage: Stage) -> str:
        """Returns the hash of what a stage reads of a file."""
        if path == FRONT_PAGE and stage.folders is not None:
            return File(BLOCK_OR_PROSE.sub(r"\1", self.text(path)).encode()).digest
        return self.files[path].digest

    def hash(self, stage: Stage) -> str | None:
        """Returns a hash of a stage's command and inputs that is the same in every checkout.

        Returns None if its inputs cannot be told, as with a malformed manifest."""
        try:
            paths = sorted(self.inputs(stage))
        except (UnknownInputError, KeyError, tomllib.TOMLDecodeError, configparser.Error):
            return None
        if not paths:
            return None
        command = json.dumps([stage.command, stage.env], default=str, ensure_ascii=False)
        digests = [(path, self.digest(path, stage)) for path in paths]
        described = json.dumps([command.replace(f"{self.root}/", ""), digests])
        return hashlib.sha256(described.encode()).hexdigest()[:16]


def beside(path: str, relative: str) -> str:
    """Returns where a relative path leads from the folder of a file."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(path), relative))
