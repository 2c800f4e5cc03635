"""A real server for tests. With pytest, use the fixture `waybill_server`."""

import contextlib
import importlib.metadata
import json
import os
import selectors
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from . import _client
from ._errors import Error

__all__ = ["server"]

_START_TIMEOUT_S = 60
# Its input closes when the tests' process ends, even by SIGKILL.
_WATCHDOG = 'read -r _; kill -9 "$1"; rm -rf "$2"'


@contextlib.contextmanager
def server() -> Iterator[str]:
    """Runs an empty server on loopback, and yields its endpoint.

    Meanwhile every client of this process uses it, and child processes get `WAYBILL_ENDPOINT`.
    """
    with contextlib.ExitStack() as stack:
        endpoint = _start(stack)
        stack.enter_context(mock.patch.dict(os.environ, WAYBILL_ENDPOINT=endpoint))
        for name in ("TLS", "TLS_CA", "ACCESS_KEY", "SECRET_KEY"):
            os.environ.pop(f"WAYBILL_{name}", None)
        stack.callback(_client.redirect, _client.Client._test_endpoint)
        _client.redirect(endpoint)
        yield endpoint


def _start(stack: contextlib.ExitStack) -> str:
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="waybill-")))
    (folder / "broker.yaml").write_text(f"mappedFileSizeCommitLog: {16 << 20}\n")
    # A busy machine must not make a call fail.
    (folder / "sidecar.yaml").write_text("backendRequestTimeoutMillis: 20000\n")
    command = [_find_program(), "standalone", "--no-console", "--flush", "async", "--output=json"]
    command += ["--broker-config", "broker.yaml", "--sidecar-config", "sidecar.yaml"]
    for option in ("--listen", "--broker-listen", "--admin-listen"):
        command += [option, "127.0.0.1:0"]
    # The application's variables could point the server at real data, or open further ports.
    variables = {name: it for name, it in os.environ.items() if not name.startswith("WAYBILL_")}
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(
            command, cwd=folder, env=variables, stdout=subprocess.PIPE, stderr=log
        )
    stack.callback(stack.enter_context(process).kill)
    watch = ["/bin/sh", "-c", _WATCHDOG, "watchdog", str(process.pid), str(folder)]
    watchdog = subprocess.Popen(watch, stdin=subprocess.PIPE, start_new_session=True)
    stack.callback(stack.enter_context(watchdog).kill)
    assert process.stdout
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        if not (selector.select(_START_TIMEOUT_S) and (banner := process.stdout.readline())):
            raise Error(f"{command[0]} has not started: {(folder / 'log').read_text()}")
    return str(json.loads(banner)["endpoint"])


def _find_program() -> str:
    folders = [os.path.dirname(sys.executable), sysconfig.get_path("scripts")]
    folders += [*_package_folders(), *os.get_exec_path()]
    name = os.environ.get("WAYBILL_SERVER_BINARY") or "waybill"
    if not (program := shutil.which(name, path=os.pathsep.join(folders))):
        raise Error(f"cannot find {name}; install waybill-server, or set WAYBILL_SERVER_BINARY")
    return os.path.abspath(program)


def _package_folders() -> Iterator[str]:
    """Yields the folders in which an installer may have put the program of waybill-server."""
    for package in importlib.metadata.distributions(name="waybill-server"):
        # After `pip install --target`, the recorded path is wrong.
        yield str(package.locate_file("bin"))
        for file in package.files or ():
            if file.name == "waybill":
                yield os.path.dirname(file.locate())
