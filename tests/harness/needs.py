"""What a check needs of the machine. A check that cannot run is skipped, with the reason."""

import os
import shutil
import sys
from pathlib import Path

import clients
import environment
import pytest

from harness import ROOT, command, installs

JAVA = ("java", "javac", "mvn")
TOOLS = {"python": (), "node": ("node", "npm"), "java": JAVA}


def programs(*names: str) -> None:
    """Skips the check unless these are on the PATH."""
    if missing := [name for name in names if not shutil.which(name)]:
        pytest.skip(f"not on the PATH: {', '.join(missing)}")


def unpacked(name: str) -> Path:
    """Returns a server that `scripts/setup` has unpacked, or skips the check."""
    if not (found := sorted((ROOT / ".cache/tools" / name).glob(f"usr/sbin/{name}*"))):
        pytest.skip(f"{name} is missing: run scripts/setup")
    return found[0]


def client(name: str) -> clients.Client:
    """Installs a published gRPC client, or skips the check."""
    programs(*TOOLS[name])
    clients.CLIENTS[name].install()
    return clients.CLIENTS[name]


def grpc() -> None:
    """Lets this process import the published Python client, and gRPC with it."""
    # gRPC must not interfere with the processes that the checks start.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    folder = environment.python().parents[1] / "lib" / version / "site-packages"
    if not folder.exists():
        folder = installs.pip(environment.REQUIREMENTS.read_text().strip())
    sys.path.insert(0, str(folder))


def isolation() -> list[str]:
    """Returns the start of a command that has only a loopback of its own, or skips the check."""
    programs("unshare", "ip")
    words = "unshare --map-root-user --net --pid --fork --kill-child --mount-proc sh -c".split()
    words += ['ip link set lo up && exec "$@"', "sh"]
    if (trial := command.attempt(*words, "true")).returncode:
        pytest.skip(f"no namespaces: {trial.stderr.strip()}")
    return words
