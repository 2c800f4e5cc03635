"""Steps in a browser. Pictures go to .cache/console."""

import re

from harness import ROOT

PICTURES = ROOT / ".cache" / "console"
PATIENCE_MS = 120_000
FLAGS = ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-sync"]
LOOKS = {"phone": (375, "light"), "dark": (1280, "dark"), "light": (1280, "light")}


def expect(locator):
    # Playwright is installed only when a check with a browser runs.
    from playwright import sync_api

    return sync_api.expect(locator)


def shows(page, text: str | re.Pattern[str]) -> None:
    expect(page.locator("body")).to_contain_text(text)


def photograph(page, name: str) -> None:
    PICTURES.mkdir(parents=True, exist_ok=True)
    for look, (width, scheme) in LOOKS.items():
        page.set_viewport_size({"width": width, "height": 720})
        page.emulate_media(color_scheme=scheme)
        page.screenshot(path=PICTURES / f"{name}-{look}.png", caret="initial")
        assert page.evaluate("document.documentElement.scrollWidth") <= width, f"{name} is too wide"
    (PICTURES / f"{name}.html").write_text(page.content())


def press(page, text: str) -> None:
    """Activates a link or button by keyboard."""
    with page.expect_navigation():
        page.locator("main a, main button").filter(has_text=text).first.press("Enter")


def confirm(page, report: str) -> None:
    shows(page, "The same on the command line")
    press(page, page.locator("h1").inner_text().rstrip("?"))
    shows(page, report)
    expect(page.locator("h1")).to_have_text("Done")
    press(page, "Continue")
