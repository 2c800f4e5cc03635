"""Checks what only a browser can: script, forms and layout."""

import json
import re
from typing import Any

import pytest
from browser import confirm, expect, photograph, press, shows
from harness import servers
from harness.command import WAYBILL, running, waybill
from harness.waiting import until

MARKUP = "<img src=x onerror='window.ran = true'>"
# A job fails with its body as the error, or outlasts the check.
JOB = "case $WAYBILL_KEYS in bad*) cat >&2; exit 1 ;; esac; touch $WAYBILL_KEYS; sleep 600"
SETUP = [
    "topic create videos --queues 1",
    "group create encoders --retry-max-times 0 --renew-max-time 2h",
    "group create archive",
    "group reset --group archive --topic videos --to earliest",
]


def send(server: dict[str, str], key: str) -> None:
    options = ["--topic", "videos", "--key", key, "--body", MARKUP]
    waybill("message", "send", *options, "--endpoint", server["endpoint"])


@pytest.fixture
def server(console, folder):
    """A server with four videos."""
    with servers.standalone(folder, "--console-listen", console, "--flush", "async") as server:
        for command in SETUP:
            waybill(*command.split(), "--broker", server["broker"])
        for key in ("bad-1", "bad-2", "clip-9", "clip-10"):
            send(server, key)
        yield server


@pytest.fixture
def worker(server, folder):
    """A worker that has two long jobs and has failed two others."""
    work = ["work", "--topic", "videos", "--group", "encoders", "--concurrency", "2"]
    work += ["--endpoint", server["endpoint"], "--", "sh", "-c", JOB]
    with open(folder / "worker.log", "w") as log, running(WAYBILL, *work, cwd=folder, stderr=log):
        until("both long jobs run", lambda: len(list(folder.glob("clip-*"))) == 2)
        yield


def test_leases(page, worker):
    page.goto("/leases")
    limits = page.locator("td[data-label='Job timeout']")
    expect(page.locator("tr", has_text="clip-").locator(limits)).to_have_text(["2h", "2h"])
    expect(limits).to_have_count(2)
    jobs, heading = page.locator("td.name"), page.get_by_role("button", name="Job").first
    heading.click()
    expect(jobs).to_have_text(["clip-9", "clip-10"])
    heading.click()
    # The order must survive an update.
    page.evaluate("document.querySelector('h1').textContent = 'old'")
    expect(page.locator("h1")).to_have_text("Leases")
    expect(jobs).to_have_text(["clip-10", "clip-9"])


def test_dead_letters(page, worker):
    page.goto("/group?group=encoders")
    press(page, "Pause")
    confirm(page, "group encoders paused")
    press(page, "Dead letters")
    expect(page.locator("td[data-label=Origin]")).to_have_text(["videos", "videos"])
    expect(page.locator("td[data-label=Cause]")).to_contain_text([MARKUP, MARKUP])
    page.get_by_label("bad-1").check()
    press(page, "Dismiss ticked")
    confirm(page, "1 dead letter of group encoders dismissed")
    expect(page.locator("td.name")).to_have_text(["bad-2"])


def test_messages(page, server):
    page.goto("/topic?topic=videos")
    press(page, "Send a message")
    page.get_by_label("Body").fill(f"two lines\n{MARKUP}")
    page.get_by_label("Keys").fill("typed")
    press(page, "Preview")
    press(page, "Back")
    expect(page.get_by_label("Keys")).to_have_value("typed")
    press(page, "Preview")
    confirm(page, "to videos")
    press(page, "Tail")
    shows(page, "typed")
    send(server, "arrived")
    expect(page.locator("tbody tr").first).to_contain_text("arrived")
    assert page.evaluate("window.ran") is None and page.locator("main img").count() == 0


def post(server: dict[str, str], path: str, **fields: object) -> dict[str, Any]:
    status, answer = servers.fetch(server["endpoint"], f"/v1/{path}", json.dumps(fields))
    assert status == 200, answer
    return json.loads(answer)


def leave_a_job_in_each_state(server: dict[str, str]) -> None:
    for command in ("topic create films --type mixed", "group create cutters --results on"):
        waybill(*command.split(), "--broker", server["broker"])
    reports: dict[str, tuple[str, dict[str, object]]] = {
        "intro": ("ack", {"result": f"intro.mp4 {MARKUP}"}),
        "teaser": ("nack", {"retry": False, "error": "not a video"}),
        "credits": ("nack", {"delayMs": 3_600_000, "error": "status 429", "checkpoint": "part 2"}),
        "feature": ("extend", {"progress": {"fraction": 0.375, "text": "part 3 of 8"}}),
    }
    for key, (call, fields) in reports.items():
        post(server, "topics/films/messages", body=f"{key}.mov", keys=[key])
        taken = post(server, "topics/films/groups/cutters/receive", invisibleMs=600_000)
        post(server, f"leases/{taken['messages'][0]['receiptHandle']}/{call}", **fields)
    post(server, "topics/films/messages", body="sequel.mov", keys=["sequel"], delayMs=3_600_000)
    waybill("group", "pause", "cutters", "--broker", server["broker"])


def test_jobs(page, server):
    def open_tab(state: str, key: str, text: str) -> None:
        page.goto("/group?group=cutters")
        press(page, state)
        expect(page.locator("a.job")).to_have_text([key])
        expect(page.locator("tr:has(a.job)")).to_contain_text(text)

    leave_a_job_in_each_state(server)
    open_tab("Running", "feature", "38 % part 3 of 8")
    photograph(page, "jobs")
    open_tab("Failed", "teaser", "not a video")
    open_tab("Succeeded", "intro", "1 of 17")
    press(page, "intro")
    expect(page.locator(".facts")).to_contain_text(MARKUP)
    open_tab("Retrying", "credits", "status 429")
    press(page, "credits")
    expect(page.locator(".facts")).to_contain_text("part 2")
    photograph(page, "job")
    press(page, "Retry now")
    confirm(page, "Done")
    open_tab("Waiting", "credits", "paused")
    open_tab("Scheduled", "sequel", "Run now")
    page.get_by_role("link", name="Cancel", exact=True).click()
    confirm(page, "cancelled")
    open_tab("Cancelled", "sequel", "ago")
    page.goto("/messages?topic=films")
    states = page.locator("td[data-label=State]")
    expect(states).to_have_text(["Running", "Waiting", "Failed", "Finished"])
    page.goto("/messages?key=feature")
    expect(states).to_have_text(["Running"])


def test_job_queue(page, server):
    waybill("queue", "create", "clips", "--broker", server["broker"])
    for key in ("first", "second", "third"):
        post(server, "topics/clips/messages", body=key, keys=[key], tenant=key, delayMs=3_600_000)
    page.goto("/")
    expect(page.locator("h1")).to_have_text("Job queues")
    press(page, "clips")
    page.get_by_label("Tenant", exact=True).fill("second")
    press(page, "Find")
    expect(page.locator("a.job")).to_have_text(["second"])
    press(page, "Clear")
    page.get_by_label("third").check()
    page.get_by_role("button", name="Run ticked").click()
    confirm(page, "1 job")
    expect(page.locator(".states [aria-current]")).to_have_text("Scheduled 2")
    photograph(page, "queue")


def test_plots(page, server):
    send(server, "fifth")
    page.goto("/group?group=archive")
    tile = page.locator(".tiles .lag")
    expect(tile.locator("strong")).to_have_text("5")
    expect(tile.locator(".axis.y span")).to_have_text([re.compile("^(5|10)$"), "0"])
    page.evaluate("document.querySelector('.lag .plot').scrollIntoView({block: 'center'})")
    box = page.evaluate("document.querySelector('.lag .plot').getBoundingClientRect().toJSON()")
    page.mouse.move(box["right"] - 1, box["bottom"] - 5)
    expect(page.locator("#readout")).to_have_text(re.compile(r"^5 at \d\d:\d\d:\d\d$"))
    page.set_viewport_size({"width": 375, "height": 720})
    assert page.evaluate("document.documentElement.scrollWidth") <= 375, "the page is too wide"
