"""Finds the paths that the files of a Rust crate name, and the files that define them.

Macros are not expanded.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

# The segments of a path. Those within the crate begin with "crate".
RustPath = tuple[str, ...]

NOT_CODE = re.compile(
    r"""//[^\n]*|/\*.*?\*/|\bb?r(\#*)".*?"\1"""
    r"""|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'|\bpub\s*\(in\s[^)]*\)""",
    re.DOTALL,
)
TOKEN = re.compile(
    r"\buse\s+(?P<use>[^;]+);|\bmod\s+(?P<module>\w+)\s*\{"
    r"|(?P<brace>[{}])|(?P<path>\b\w+(?:::\w+)+)"
)


@dataclass(frozen=True)
class Mention:
    """A path as it is written in a `use` or in code."""

    line: int
    module: RustPath
    path: RustPath


def code_of(text: str) -> str:
    """Blanks comments, literals and visibilities, and keeps the line numbers."""
    return NOT_CODE.sub(lambda match: " " + "\n" * match[0].count("\n"), text)


def module_of(file: str) -> RustPath:
    """Returns the module of a file that is named relative to src/."""
    parts = file.removesuffix(".rs").split("/")
    if parts[-1] == "mod" or file == "lib.rs":
        parts.pop()
    return ("crate", *parts)


def imports_of(tree: str) -> Iterator[tuple[str, RustPath]]:
    """Yields the local name and the path of each leaf of a `use`."""
    prefixes = [""]
    leaf = ""
    for token in re.findall(r"[{},]|[^{},]+", tree + ","):
        if token not in ("{", "}", ","):
            leaf = " ".join(token.split())
            continue
        if token == "{":
            prefixes.append(prefixes[-1] + leaf)
        elif leaf:
            written, _, alias = (prefixes[-1] + leaf).partition(" as ")
            path = tuple(written.removeprefix("::").removesuffix("::self").split("::"))
            yield alias or path[-1], path
        if token == "}":
            prefixes.pop()
        leaf = ""


class Crate:
    """The sources of one crate, by their names relative to src/."""

    def __init__(self, sources: Mapping[str, str]) -> None:
        self.code = {file: code_of(text) for file, text in sorted(sources.items())}
        self.files = {module_of(file): file for file in self.code}
        self.imports: dict[RustPath, RustPath] = {}
        self.globs: dict[RustPath, list[RustPath]] = {}
        self.mentions = {file: list(self._read(file)) for file in self.code}

    def _read(self, file: str) -> Iterator[Mention]:
        code = self.code[file]
        scopes = [module_of(file)]
        for token in TOKEN.finditer(code):
            module = scopes[-1]
            line = code.count("\n", 0, token.start()) + 1
            if token["module"]:
                scopes.append((*module, token["module"]))
            elif token["brace"] == "{":
                scopes.append(module)
            elif token["brace"]:
                scopes.pop()
            elif token["path"]:
                yield Mention(line, module, tuple(token["path"].split("::")))
            else:
                for name, path in imports_of(token["use"]):
                    if name == "*":
                        self.globs.setdefault(module, []).append(path[:-1])
                    else:
                        self.imports[(*module, name)] = path
                    yield Mention(line, module, path)

    def absolute(self, module: RustPath, path: RustPath) -> RustPath:
        """Returns a path that is written in `module` from the root of its crate."""
        if path[0] == "self":
            return module + path[1:]
        first = (*module, path[0])
        if path[0] != "super" and first not in self.files and first not in self.imports:
            return path
        while path[:1] == ("super",):
            module, path = module[:-1], path[1:]
        return module + path

    def route(self, module: RustPath, path: RustPath) -> list[RustPath]:
        """Returns the absolute path, and then its form behind each import or re-export."""
        route = [self.absolute(module, path)]
        followed = set()
        while found := self._first_import(route[-1]):
            name, target = found
            if name in followed:
                break
            followed.add(name)
            # `use prost;` names another crate, not itself.
            origin = (
                target
                if target[0] == name[-1] and name not in self.files
                else self.absolute(name[:-1], target)
            )
            route.append(origin + route[-1][len(name) :])
        return route

    def _first_import(self, path: RustPath) -> tuple[RustPath, RustPath] | None:
        for length in range(2, len(path) + 1):
            name = path[:length]
            if name in self.files:
                continue
            if name in self.imports:
                return name, self.imports[name]
            for glob in self.globs.get(name[:-1], []):
                file = self.files.get(self.absolute(name[:-1], glob))
                definition = rf"\b(struct|enum|trait|type|fn|const|static) {re.escape(name[-1])}\b"
                if file and re.search(definition, self.code[file]):
                    return name, (*glob, name[-1])
        return None

    def file_of(self, path: RustPath) -> str | None:
        """Returns the innermost file on an absolute path, or None for a path into another crate."""
        while path and path not in self.files:
            path = path[:-1]
        return self.files.get(path)
