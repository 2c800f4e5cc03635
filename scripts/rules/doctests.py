"""Refuses examples in Rust's doc comments. No stage runs them, as that reads every crate again."""

import re
from collections.abc import Iterator

from rules import tree

DOC_LINE = re.compile(r"\s*//[/!](?!/) ?(.*)")
FENCE = re.compile(r"\s*(?:```+|~~~+)\s*([\w-]*)")
LIST_ITEM = re.compile(r"\s*(?:[-*+]|\d+[.)]) ")
# Rustdoc takes a block for Rust unless its first word is another one.
RUST = re.compile(r"|rust|ignore.*|no_run|should_panic|compile_fail|test_harness|edition\d+")


def examples_in(text: str) -> Iterator[int]:
    """Yields the first line of each block that rustdoc takes for a test."""
    is_fenced = False
    is_in_list = False
    follows_text = False
    for number, line in enumerate(text.splitlines(), 1):
        if not (comment := DOC_LINE.match(line)):
            is_fenced = is_in_list = follows_text = False
            continue
        words = comment[1]
        if fence := FENCE.match(words):
            if not is_fenced and RUST.fullmatch(fence[1]):
                yield number
            is_fenced = not is_fenced
        elif not is_fenced and words.strip():
            if words.startswith("    ") and not follows_text and not is_in_list:
                yield number
            is_in_list = bool(LIST_ITEM.match(words)) or (is_in_list and words.startswith(" "))
        follows_text = bool(words.strip())


def problems() -> list[str]:
    """Returns the examples in the checkout."""
    remedy = "nothing runs this example: make it a unit test, or begin the block with ```text"
    return [
        f"{tree.where(path, line)}: {remedy}"
        for path in tree.tracked("*.rs")
        for line in examples_in(path.read_text())
    ]
