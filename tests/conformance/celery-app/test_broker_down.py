"""Tasks that go through an exchange run while one of three brokers is down."""

import pytest
from celery_site import Deployment, Waybill, get
from shop import add

VIDEO = {"exchange": "media", "routing_key": "video.new"}


def create_all_but_the_shared_queue(server: Waybill) -> None:
    for name in ("broadcasts", "replies", "events"):
        server.admin(f"topic create %TRANSIENT%celery-{name} --queues 1 --retention 1h")
    for line in ("group create celery-ends", "queue create celery", "queue create videos"):
        server.admin(line)


@pytest.mark.soak
def test_without_the_shared_queue_a_broker_may_be_down(place, redis) -> None:
    server = Waybill(*place, count=3, broker={})
    create_all_but_the_shared_queue(server)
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
