"""The questions of whoever is on call, each answered within three clicks from the first page."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from browser import confirm, expect, photograph, press, shows
from harness import servers
from incident import HOSTILE_TENANT, MARKUP, Incident

CLICKS_MAX = 3
ROCKETMQ_WORDS = re.compile(r"%DLQ%|UNIQ_KEY|RocketMQ|\b(lease|consumer|dead.letter|offset)", re.I)


class Visitor:
    """Begins on the first page, and counts the clicks. A search counts as two: field and Enter."""

    def __init__(self, page: Any) -> None:
        self.page = page
        self.clicks = 0
        page.goto("/")
        expect(page.locator("h1")).to_have_text("Job queues")
        expect(page.locator("tbody").first).to_contain_text(re.compile("mails.*reports.*videos"))

    def count(self, clicks: int) -> None:
        self.clicks += clicks
        assert self.clicks <= CLICKS_MAX

    def click(self, name: str | re.Pattern[str]) -> None:
        self.count(1)
        with self.page.expect_navigation():
            self.page.get_by_role("link", name=name, exact=True).first.click()

    def search(self, text: str) -> None:
        self.count(2)
        field = self.page.get_by_label("Find a job")
        field.fill(text)
        with self.page.expect_navigation():
            field.press("Enter")


@pytest.fixture
def incident(console: str, folder: Path, page: Any) -> Iterator[Incident]:
    with servers.standalone(folder, "--console-listen", console, "--flush", "async") as server:
        incident = Incident(server)
        # Plots begin with the console's first sample.
        page.goto("/")
        shows(page, "sampled at")
        incident.happen()
        yield incident


def check(page: Any, name: str) -> None:
    """Users' text has stayed text, and the page speaks of jobs."""
    assert page.evaluate("window.ran") is None and page.locator("main img").count() == 0
    assert not ROCKETMQ_WORDS.search(page.locator("main").inner_text().split("Underneath the")[0])
    photograph(page, name)


def row(page: Any, text: str) -> Any:
    return page.locator("tbody tr", has_text=text)


def test_an_open_page_gets_the_sections_of_the_first_queue(page: Any, incident: Incident) -> None:
    expect(page.locator("header nav a")).to_have_text(["Queues", "Jobs", "Failures", "Schedules"])
    expect(page.get_by_label("Find a job")).to_have_count(1)


def test_why_is_this_customers_job_late(page: Any, incident: Incident) -> None:
    visitor = Visitor(page)
    expect(page.locator("header nav a")).to_have_text(["Queues", "Jobs", "Failures", "Schedules"])
    check(page, "queues")
    visitor.search("acme")
    reason = "earlier jobs of the tenant acme take up its concurrency limit (2)"
    late = row(page, "launch-5")
    for text in ("transcode", "acme", '{"path": "launch/5.mov"}', "Waiting", reason):
        expect(late).to_contain_text(text)
    expect(row(page, "order-4713")).to_contain_text("SMTPError: mailbox 407 is busy")
    expect(row(page, "globex")).to_have_count(0)
    check(page, "search")
    visitor.click("launch-5")
    shows(page, f"It waits because {reason}")
    shows(page, "waybill queue update videos --tenant-concurrency-limit N")
    check(page, "late-job")


def test_what_failed_in_the_last_hour_and_why(page: Any, incident: Incident) -> None:
    visitor = Visitor(page)
    visitor.click("Failures")
    visitor.click("Last hour")
    expect(page.locator("td[data-label=Jobs]")).to_have_text(["3", "2", "1"])
    for text in ("videos", "transcode", "globex", "initech"):
        expect(row(page, "TimeoutError: no frame for # s")).to_contain_text(text)
    expect(row(page, "SMTPError")).to_contain_text("Retry 2 jobs now")
    expect(row(page, "ValueError")).to_contain_text(HOSTILE_TENANT)
    check(page, "failures")
    press(page, "Redrive 3 jobs")
    confirm(page, "3 ")
    expect(page.locator("a.job")).to_have_text(["odd"])


def test_what_did_this_job_print(page: Any, incident: Incident) -> None:
    visitor = Visitor(page)
    visitor.search("film-1")
    visitor.click("film-1")
    expect(page.locator(".output")).to_contain_text(f"in/1.mov\nframe 1200 of 9000\n{MARKUP}")
    expect(page.locator(".banner")).to_have_text("TimeoutError: no frame for 31 s")
    check(page, "failed-job")


def test_did_last_nights_schedule_run(page: Any, incident: Incident) -> None:
    visitor = Visitor(page)
    visitor.click("Schedules")
    expect(row(page, "nightly").locator("[data-label='Last job']")).to_contain_text("Succeeded")
    check(page, "schedules")
    visitor.click(re.compile(r"^\d{4}-\d\d-\d\d "))
    shows(page, "2 reports")
    expect(row(page, "send_report")).to_contain_text(['{"to": "ann"}', '{"to": "bob"}'])
    check(page, "parent")
    page.locator("a.job").first.click()
    expect(page.locator("h1")).to_have_text("Job send_report")
    page.locator("dt:text('Parent') + dd a").first.click()
    expect(page.locator("h1")).to_have_text("Job sum_up")


def test_the_pages_of_a_queue(page: Any, incident: Incident) -> None:
    Visitor(page).click("videos")
    check(page, "running")
    press(page, "Failed")
    check(page, "failed")
    press(page, "Functions")
    transcode = row(page, "transcode")
    expect(transcode.locator("[data-label='Failed attempts']")).to_have_text("3")
    expect(row(page, "thumbnail").locator("[data-label=Succeeded]")).to_have_text("4")
    expect(transcode.locator("[data-label='Run p95']")).to_have_text(re.compile(r"\ds$|ms$"))
    expect(page.locator(".lines path.dots[d^=M]")).not_to_have_count(0)
    check(page, "functions")
    press(page, "transcode")
    expect(page.locator(".lines .dots")).to_have_count(4)
    press(page, "Tenants")
    expect(row(page, "acme")).to_contain_text("the tenant acme take up its concurrency limit")
    check(page, "tenants")
    press(page, HOSTILE_TENANT)
    expect(page.locator("a.job")).to_have_text(["odd"])
    press(page, "odd")
    expect(page.locator("h1")).to_have_text(f"Job {MARKUP}")
    check(page, "odd-job")


def test_a_queue_is_changed(page: Any, incident: Incident) -> None:
    Visitor(page).click("videos")
    press(page, "Change")
    check(page, "settings")
    page.locator("input[name=tenant-concurrency-limit]").fill("3")
    press(page, "Preview")
    shows(page, "waybill queue update videos --tenant-concurrency-limit 3 --cluster")
    confirm(page, "job queue videos updated")
    press(page, "Tenants")
    row(page, "acme").get_by_role("link", name="Hold").click()
    confirm(page, "holds the tenant")
    expect(row(page, "acme")).to_contain_text(re.compile("Held.*the tenant is held.*Release"))
    check(page, "held")
