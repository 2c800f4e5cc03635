"""A task that goes through an exchange misses no queue while one of three brokers is down."""

import pytest
from celery_site import Deployment, Waybill


@pytest.mark.soak
def test_a_new_sender_that_cannot_read_the_bindings_sends_nothing(place, redis) -> None:
    server = Waybill(*place, count=3)
    site = Deployment(*place, server.url, redis, broker_transport_options={"timeout": 2})
    site.worker("-P solo -Q videos")
    line = "call shop.note -a [1] --exchange media --routing-key video.new"
    codes = []
    for broker in server.nodes[:3]:
        broker.kill()
        codes.append(site.start("caller", line).wait())
        broker.start()
    assert any(codes)
    site.noted("1", codes.count(0))
    assert site.count("1") == codes.count(0)
