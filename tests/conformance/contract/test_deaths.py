"""A death that is certain moves a job at once, and nothing else is taken for one."""

import os
import signal
from functools import partial
from pathlib import Path

import pytest
from harness import command, nginx, ports

from contract.cases import Cases
from contract.kinds import CeleryPrefork, Program, Python, TypeScript
from contract.scene import marked, side_by_side

pytestmark = pytest.mark.xdist_group("deaths")

# Any other loss of a worker takes this long, and a second more.
GRACE_S = 4


def is_killed(kind, scene):
    _, seconds = Cases(scene, kind, is_long=False).killed()
    print(f"{kind.__name__} moves in {seconds:.2f} s")
    assert seconds < GRACE_S
    assert scene.status("job")["history"][0]["error"] == "its worker died"


def loses_its_proxy(kind, scene):
    cases, port = Cases(scene, kind, is_long=False), ports.port()
    block = f"listen 127.0.0.1:{port}; location / {{ proxy_pass http://{cases.route()}; }}"
    words = nginx.command(scene.folder / "nginx", f"server {{ {block} }}")
    proxy = scene.start("nginx", *words)
    cases.pair(endpoint=f"127.0.0.1:{port}")
    cases.finish("other")
    command.kill(proxy)
    scene.start("nginx", *words)
    assert cases.runs_for(GRACE_S + 3, "job") == "runs once"


def loses_its_keeper(scene):
    cases = Cases(scene, Python, is_long=False)
    pid = cases.pair().processes[0].pid
    cases.finish("other")
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    (keeper,) = [child for path in lists for child in path.read_text().split()]
    os.kill(int(keeper), signal.SIGKILL)
    assert cases.runs_for(GRACE_S + 3, "job") == "runs once"


def gives_up_its_connection(scene):
    """`waybill work` replaces a connection on which a heartbeat is late."""
    cases = Cases(scene, Program, is_long=True)
    own = scene.add_sidecar()
    cases.pair(endpoint=own.address)
    cases.finish("other")
    own.process.send_signal(signal.SIGSTOP)
    scene.let_pass(19)
    own.process.send_signal(signal.SIGCONT)
    assert cases.runs_for(10, "job") == "runs once"


def pauses(kind, scene):
    """The shortest pause that was ever fatal is 14 s."""
    cases = Cases(scene, kind, is_long=True)
    worker = cases.pair()
    cases.finish("other")
    for running_s in (2.5, 3.5, 5):
        scene.let_pass(running_s)
        worker.signal_all(signal.SIGSTOP)
        scene.let_pass(13)
        worker.signal_all(signal.SIGCONT)
    assert cases.runs_for(5, "job") == "runs once"


CHECKS = {
    "quick-killed-python": partial(is_killed, Python),
    "quick-killed-typescript": partial(is_killed, TypeScript),
    "quick-killed-program": partial(is_killed, Program),
    "quick-proxy-python": partial(loses_its_proxy, Python),
    "quick-keeper": loses_its_keeper,
    "killed-celery": partial(is_killed, CeleryPrefork),
    "proxy-typescript": partial(loses_its_proxy, TypeScript),
    "connection-program": gives_up_its_connection,
    "pauses-python": partial(pauses, Python),
    "pauses-typescript": partial(pauses, TypeScript),
}


@pytest.fixture(scope="module")
def outcomes(request):
    with side_by_side(request, lambda name, scene: CHECKS[name](scene), apart_s=2) as futures:
        yield futures


@pytest.mark.parametrize("name", [marked(it, not it.startswith("quick")) for it in CHECKS])
def test_only_a_death_moves_a_job_at_once(outcomes, name):
    outcomes[name].result()
