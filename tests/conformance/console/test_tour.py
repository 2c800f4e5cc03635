"""Visits every page and confirms every action, with the published Python client at work."""

import re
import statistics
from pathlib import Path

import environment
import pytest
from browser import confirm, expect, photograph, press, shows
from harness import ports, servers
from harness.command import running, waybill

FIRST_PAINT_MS_MAX = 500
DELAY_S_MAX = 14 * 86_400
SETUP = [
    "topic create orders --queues 4",
    "topic create videos --queues 2 --retention 2d",
    "topic create reminders --queues 2 --type delay",
    "group create billing --retry-max-times 1",
    "group create transcoding",
    "group create analytics",
    "group reset --group analytics --topic orders --to earliest",
]


def traffic(banner: dict[str, str]):
    for command in SETUP:
        waybill(*command.split(), "--broker", banner["broker"])
    return running(environment.python(), Path(__file__).with_name("traffic.py"), banner["endpoint"])


def open_message(page, query: str) -> None:
    page.goto(f"/messages?{query}")
    press(page, "01")


def check_pages(page) -> None:
    page.goto("/")
    for text in ("analytics has no members", "billing has 3 dead letters"):
        shows(page, text)
    shows(page, re.compile(r"the last (1m [2-5]\ds|[2-9]m)"))
    photograph(page, "overview")
    for name, path, text in [
        ("leases", "/leases?group=transcoding", "Extended by the consumer"),
        ("topics", "/topics", "reminders"),
        ("topic", "/topic?topic=reminders", "Delayed messages by due day"),
        ("groups", "/groups", "transcoding"),
        ("group", "/group?group=transcoding", "127.0.0.1:"),
        ("messages", "/messages?topic=orders", "Next page"),
        ("tail", "/messages?topic=orders&tail=on", "Stop following"),
        ("send", "/message/new?topic=reminders", "Delay"),
        ("dead-letters", "/messages?topic=%25DLQ%25billing", "no attempts left"),
    ]:
        page.goto(path)
        shows(page, text)
        photograph(page, name)
    open_message(page, "topic=videos&key=script")
    shows(page, "<script>window.ran = true</script>")
    assert page.evaluate("window.ran") is None and page.locator("main img").count() == 0


def check_keyboard(page) -> None:
    page.goto("/topics")
    with page.expect_navigation():
        page.keyboard.type("/vid\n")
    for _ in range(30):
        page.keyboard.press("Tab")
        if page.evaluate("document.activeElement.textContent") == "videos":
            break
    # The focus must survive an update.
    page.evaluate("document.querySelector('h1').textContent = 'old'")
    expect(page.locator("h1")).to_have_text("Topics")
    page.keyboard.press("Enter")
    shows(page, "Queues on")


def check_actions(page) -> None:
    page.goto("/leases?group=transcoding")
    press(page, "Extend")
    confirm(page, "leases extended")
    page.get_by_role("checkbox").first.press("Space")
    shows(page, "Paused")
    press(page, "Release")
    confirm(page, "1 of 1 lease released")

    open_message(page, "topic=orders&key=order-1")
    press(page, "Redrive for billing")
    confirm(page, "1 dead letter of group billing redriven")
    shows(page, "Redriven for billing")
    shows(page, "Delivered to billing: attempt 2 failed")
    shows(page, "The lease expired after 10s")
    photograph(page, "message")
    page.goto("/group?group=billing")
    press(page, "Dead letters")
    press(page, "Redrive all")
    confirm(page, "dead letters of group billing redriven")
    open_message(page, "topic=orders&key=order-3")
    message_id = page.locator(".heading .mono").inner_text()
    page.goto("/messages")
    page.get_by_label("Message id").fill(message_id)
    press(page, "Find")
    shows(page, "Found in orders")
    press(page, message_id)
    shows(page, "Acknowledged by billing")
    press(page, "Send again")
    confirm(page, "sent again as")
    open_message(page, "topic=reminders&state=delayed")
    press(page, "Recall")
    confirm(page, "1 message recalled")

    page.goto("/group?group=analytics")
    page.get_by_label("Continue at").fill("30s")
    press(page, "Preview reset")
    photograph(page, "confirm")
    confirm(page, "4 queues reset")

    page.goto("/topics")
    press(page, "Create topic")
    page.get_by_label("Name").fill("invoices")
    photograph(page, "create")
    press(page, "Preview")
    confirm(page, "topic invoices created")
    press(page, "invoices")
    press(page, "Change")
    page.get_by_label("Retention, such as").fill("12h")
    press(page, "Preview")
    confirm(page, "kept for 12h")
    press(page, "Delete")
    confirm(page, "topic invoices deleted")


def first_paint_ms(page) -> float:
    """The first paint is the whole overview: it needs no script, and nothing is cached."""
    page.goto("/")
    return page.evaluate("""new Promise((done) => new PerformanceObserver((list) =>
        done(list.getEntries()[0].startTime)
    ).observe({type: "largest-contentful-paint", buffered: true}))""")


@pytest.mark.soak
def test_every_page_and_action(page, console, stack, folder):
    broker = ports.address()

    def server():
        return servers.standalone(
            folder,
            "--flush=async",
            broker_address=broker,
            broker={"timerMaxDelaySec": DELAY_S_MAX},
            sidecar={"maxDelayTimeMills": DELAY_S_MAX * 1000},
        )

    with server() as banner, traffic(banner):
        words = ["console", "--listen", console, "--broker", broker]
        stack.enter_context(servers.serving(folder / "console", *words))
        for step in (check_pages, check_keyboard, check_actions):
            step(page)
        paint_ms = statistics.median(first_paint_ms(page) for _ in range(5))
        page.goto("/leases")
    shows(page, "No broker answers")
    photograph(page, "outage")
    with server():
        shows(page, "live leases")
    stack.close()
    shows(page, "Offline, retrying")
    print(f"first picture: {paint_ms:.0f} ms")
    assert paint_ms <= FIRST_PAINT_MS_MAX
