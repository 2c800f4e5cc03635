"""Checks of the manual: its contents, links and words, the guide's form, and the translation."""

import re
from collections import Counter
from itertools import zip_longest
from os.path import normpath, relpath
from pathlib import Path

from rules import tree
from stages import ROOT

FENCED = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
LINK = re.compile(r"\[([^\]]*)\]\(([^)\s]+)\)")
# How programs, alerts and comments name a page.
MENTION = re.compile(r"(?<![\w/])docs/(?:guide/)?[\w-]+\.md(?:#[\w-]+)?")
CONTENTS = "docs/README.md"
TRANSLATION = "README.zh-CN.md"
JARGON = re.compile(r"\b(?:topics?|groups?|consumers?|pop(?:s|ped|ping)?|vouch\w*)\b", re.I)
# Behind the guide, these parts of the contents are for those who run jobs too.
JOB_PARTS = ("Other workers", "The rules")
# Their code must spell out paths, fields and permissions, which have RocketMQ's names.
CODE = re.compile(r"^```.*?^```$|`[^`]+`", re.MULTILINE | re.DOTALL)
JARGON_IN_CODE = re.compile(r"--(?:topics?|group)\b|\bwaybill (?:topic|group)\b")


def contents() -> dict[str, list[tuple[str, str]]]:
    """Returns the title and path of each page in the table of contents, by its row."""
    rows = re.findall(r"^\| (.+?) \| (\[.+) \|$", (ROOT / CONTENTS).read_text(), re.MULTILINE)
    return {
        part.strip("*"): [(title, normpath(f"docs/{path}")) for title, path in LINK.findall(pages)]
        for part, pages in rows
    }


def links(page: Path) -> list[str]:
    """Returns the targets of a page's links within the repository."""
    found = LINK.findall(FENCED.sub("", page.read_text()))
    return [target for _, target in found if not re.match(r"[a-z]+:", target)]


def anchors(page: Path) -> set[str]:
    """Returns the names of a page's sections. A repeated heading gets a number."""
    seen: Counter[str] = Counter()
    names = set()
    for heading in re.findall(r"^#+ (.+)$", FENCED.sub("", page.read_text()), re.MULTILINE):
        name = re.sub(r"[^\w -]", "", LINK.sub(r"\1", heading).lower()).replace(" ", "-")
        names.add(f"{name}-{seen[name]}" if seen[name] else name)
        seen[name] += 1
    return names


def broken_links() -> list[str]:
    """Every relative link of a Markdown page leads to a file."""
    return [
        f"{relpath(page, ROOT)}: nothing at {target}"
        for page in tree.tracked("*.md")
        for target in links(page)
        if not (page.parent / target.partition("#")[0]).exists()
    ]


def missing_sections() -> list[str]:
    """Every page and section exists that a link, a program or an alert names."""
    pages = {page.resolve(): anchors(page) for page in tree.tracked("*.md")}
    found = []
    for source in tree.tracked("*.md", "*.rs", "*.yaml"):
        if source.suffix == ".md":
            base, targets = source.parent, links(source)
        else:
            base, targets = ROOT, MENTION.findall(source.read_text())
        for target in targets:
            name, _, section = target.partition("#")
            page = (base / name if name else source).resolve()
            if page.suffix != ".md":
                continue
            if page not in pages or (section and section not in pages[page]):
                found.append(f"{source.relative_to(ROOT)}: nothing at {target}")
    return found


def unlisted_pages() -> list[str]:
    """The book is made from the table of contents, so that table has every page."""
    listed = {CONTENTS} | {path for pages in contents().values() for _, path in pages}
    pages = (str(page.relative_to(ROOT)) for page in tree.tracked("docs/*.md"))
    return [f"{CONTENTS}: add {page} to the table" for page in pages if page not in listed]


def commands(name: str) -> list[str]:
    """Returns the lines of a page's code blocks, without diagrams and comments."""
    blocks = FENCED.findall((ROOT / name).read_text())
    code = "".join(block for language, block in blocks if language != "mermaid")
    return [re.sub(r"(^|  +)# .*", "", line) for line in code.splitlines()]


def differing_commands() -> list[str]:
    """The translation has the commands and outputs of README, which the tests run."""
    for original, translated in zip_longest(commands("README.md"), commands(TRANSLATION)):
        if original != translated:
            return [f"{TRANSLATION} has {translated!r} where README.md has {original!r}"]
    return []


def guide_faults() -> list[str]:
    """Each task begins with code in both languages, and needs none of RocketMQ's terms."""
    found = []
    for page in tree.tracked("docs/guide.md", "docs/guide/*.md"):
        name, text = page.relative_to(ROOT), page.read_text()
        for word in JARGON.findall(LINK.sub(r"\1", text)):
            found.append(f"{name}: replace {word!r}; the guide speaks of jobs, queues and workers")
        languages = [language for language, _ in FENCED.findall(text.partition("\n## ")[0])]
        if page.parent.name == "guide" and languages[:2] != ["python", "ts"]:
            found.append(f"{name}: begin with a block of Python and one of TypeScript")
    return found


def jargon_in_job_parts() -> list[str]:
    """The pages for those who run jobs need none of RocketMQ's terms and commands."""
    found = []
    for part, pages in contents().items():
        if not part.endswith(JOB_PARTS):
            continue
        for _, name in pages:
            text = LINK.sub(r"\1", (ROOT / name).read_text())
            prose = re.sub(r"\bprocess\s+group", "", CODE.sub("", text))
            for word in JARGON.findall(prose) + JARGON_IN_CODE.findall(text):
                found.append(f"{name}: replace {word!r}, or move it to the part on RocketMQ")
    return found


def problems() -> list[str]:
    """Runs all checks."""
    structure = missing_sections() + unlisted_pages() + differing_commands()
    return structure + guide_faults() + jargon_in_job_parts()
