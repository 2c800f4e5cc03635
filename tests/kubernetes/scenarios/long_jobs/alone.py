"""Checks that change the operator, so that no other can run beside them."""

import contextlib
from collections.abc import Iterator

from house import ROOT
from killer import NAMESPACE

from .studio import LEASE_S, STEADY_S, Studio, containerd, images, numbered, opened, scenario


@contextlib.contextmanager
def without_operators(studio: Studio) -> Iterator[None]:
    scale = ("scale", "-n", NAMESPACE, "deployment/waybill-operator")
    studio.cluster.kubectl(*scale, "--replicas=0")
    try:
        studio.wait("no operator", lambda: not studio.api.list("pods", NAMESPACE))
        yield
    finally:
        studio.cluster.kubectl(*scale, "--replicas=2")


@scenario("busy-no-operator", lane="")
def no_operator(studio: Studio) -> None:
    """With the chart's defaults, a worker that wakes while no operator answers gets its sidecar"""
    studio.start()
    with without_operators(studio):
        studio.send("job")
        studio.wait("a replica", studio.replicas)
        studio.stays("no pod without a sidecar", lambda: not studio.pods(), 5)
    studio.finish_each_once(1)


@scenario("busy-unattended-rollout", shared=True, lane="")
def unattended_rollout(studio: Studio) -> None:
    """Without an operator, a rollout of three busy pods neither adds a replica nor removes one"""
    studio.start()
    busy = set(studio.begin(*numbered(3)))
    with without_operators(studio):
        studio.kubectl("rollout", "restart", f"deployment/{studio.group}")
        studio.wait("the rollout", lambda: busy <= studio.pods(terminating=True).keys())
        studio.stays("three replicas", lambda: studio.replicas() == 3, STEADY_S)
        studio.finish_each_once(3)
        studio.stays("three idle replicas", lambda: studio.replicas() == 3, STEADY_S)
    studio.wait("no replica", lambda: studio.replicas() == 0)


def wait_upgraded(studio: Studio) -> None:
    def tags() -> list[str]:
        pods = studio.api.list("pods", studio.name, "app.kubernetes.io/instance=main")
        return [pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in pods]

    studio.wait("a new broker and a new proxy", lambda: tags() == ["next", "next"])
    studio.wait_servers()


@scenario("keda-upgrade", lane="")
def upgrade(injected: Studio) -> None:
    """A chart upgrade replaces broker and proxy under running and terminating workers"""
    with opened(injected.cluster, f"{injected.name}-shared", shared=True) as shared:
        both = (injected, shared)
        for studio in both:
            studio.start()
            studio.evict(studio.begin(*numbered(2))[0])
        for image in images():
            containerd("images", "tag", "--force", image, f"{image.rpartition(':')[0]}:next")
        helm = ("helm", "upgrade", NAMESPACE, ROOT / "charts/waybill", "-n", NAMESPACE, "--wait")
        injected.cluster.command(*helm, "--set=image.tag=next", seconds=300)
        for studio in both:
            wait_upgraded(studio)
        injected.stays("the jobs go on", injected.undisturbed, LEASE_S)
        for studio in both:
            studio.begin("late")
            studio.finish_each_once(3)
