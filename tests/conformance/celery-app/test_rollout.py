"""An application of 0.4.0 goes on unchanged, with that release's library beside today's."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import shop
from celery_site import Deployment, Waybill, error_of, get
from harness import ROOT, command
from harness.waiting import until
from last_release import COMMITS
from shop import add, note

# The permissions and topics in the manual of 0.4.0.
RIGHTS = [
    *({"topic": name, "actions": ["PUB", "SUB"]} for name in ("celery", "videos")),
    *({"group": name} for name in ("celery", "videos", "celery-ends")),
    {"topic": "%TRANSIENT%celery-*", "actions": ["PUB", "SUB"]},
]
VIDEO = {"exchange": "media", "routing_key": "video.new"}


@pytest.fixture
def released(place) -> str:
    """Returns the PYTHONPATH of a process with the library of 0.4.0."""
    words = ["git", "archive", COMMITS["0.4.0"], "clients/python/src"]
    archive = subprocess.check_output(words, cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=place[1], check=True)
    paths = [place[1] / "clients/python/src", Path(__file__).parent, os.environ.get("PYTHONPATH")]
    return os.pathsep.join(str(path) for path in paths if path)


def run_released(site: Deployment, path: str, code: str) -> None:
    variables = {"SHOP": json.dumps(site.settings), "PYTHONPATH": path}
    check = "import waybill.celery; assert not hasattr(waybill.celery, 'Loader')"
    command.run(sys.executable, "-c", f"{check}; from shop import *; {code}", env=variables)


def create_as_documented(server: Waybill) -> None:
    for name in ("broadcasts", "replies", "events"):
        server.admin(f"topic create %TRANSIENT%celery-{name} --queues 1 --retention 1h")
    for line in ("group create celery-ends", "queue create celery", "queue create videos"):
        server.admin(line)


@pytest.mark.soak
def test_a_key_prefix_strands_no_task(place, server, redis, released) -> None:
    options = {"global_keyprefix": "shop:"}
    site = Deployment(*place, server.url, redis, broker_transport_options=options)
    code = "note.delay('ran waiting'); note.apply_async(['ran delayed'], countdown=3600)"
    run_released(site, released, code)
    new = site.worker()
    assert "global_keyprefix gives no separate queues" in site.log()
    server.admin("job run --queue celery --all")
    site.noted("ran waiting")
    site.noted("ran delayed")
    run_released(site, released, "assert app.control.ping(limit=1, timeout=60)")
    new.terminate()
    new.wait()
    site.worker(PYTHONPATH=released)
    assert get((add.s(1, 1) | add.s(1)).delay()) == 3 and site.inspect().ping()


@pytest.mark.soak
@pytest.mark.parametrize("has_users", [True, False])
def test_the_released_permissions_and_topics_are_enough(place, redis, released, has_users) -> None:
    users = {"users": [{"accessKey": "app", "secretKey": "secret", "permissions": RIGHTS}]}
    (file := place[1] / "users.yaml").write_text(json.dumps(users))
    access = {"authenticationEnabled": "true", "authorizationEnabled": "true"}
    server = Waybill(*place, broker={}, **{"usersFilePath": file, **access} if has_users else {})
    create_as_documented(server)
    site = Deployment(*place, f"waybill://{'app:secret@' * has_users}{server.address}", redis)
    old = site.worker("-P solo -Q celery,videos", PYTHONPATH=released)
    assert get(add.apply_async([1, 1], **VIDEO)) == 2
    flow = (shop.gated.si("gate").set(countdown=3600) | note.si("ran revoked")).delay()
    site.app.control.revoke(flow.id, reply=True, limit=1, timeout=60)

    def has_learnt() -> bool:
        """Celery waits only a second for the replies."""
        worker = site.worker("-P solo -Q celery,videos", mingles=True)
        if not (is_known := list(site.inspect(2).revoked().values()) == [[flow.id]] * 2):
            command.kill(worker)
        return is_known

    until("a new worker knows it", has_learnt)
    old.terminate()
    old.wait()
    run_released(site, released, f"note.apply_async(['ran old'], **{VIDEO})")
    site.noted("ran old")
    site.open("gate")
    server.admin("job run --queue celery --all")
    assert error_of(flow) == "TaskRevokedError: revoked"
    assert get(shop.flaky.apply_async([1], **VIDEO)) == [1, 0]


@pytest.mark.soak
def test_without_the_shared_queue_a_broker_may_be_down(place, redis) -> None:
    server = Waybill(*place, count=3, broker={})
    create_as_documented(server)
    site = Deployment(*place, server.url, redis)
    site.worker("-P solo -Q celery,videos")
    assert get(add.apply_async([1, 1], queue="videos")) == 2
    server.nodes[1].kill()
    assert get(add.apply_async([1, 1], **VIDEO)) == 2
    site.worker("-P solo -Q celery,videos")


@pytest.mark.soak
def test_a_new_sender_outlasts_the_broker_of_the_bindings(place, redis) -> None:
    server = Waybill(*place, count=3)
    site = Deployment(*place, server.url, redis)
    site.worker("-P solo -Q videos")
    line = "call shop.note -a [1] --exchange media --routing-key video.new"
    for number, broker in enumerate(server.nodes[:3], 1):
        broker.kill()
        assert site.start("caller", line).wait() == 0, site.log("caller")
        site.noted("1", number)
        broker.start()
