"""Runs classes of Apache's rocketmq-test against three brokers, and prints a line for each test.

Arguments: a folder, then the classes. test_upstream.py starts it in a network of its own.
"""

import concurrent.futures
import pathlib
import sys

import cluster
import packages
from harness import command

JVMS, LIMIT_S = 4, 1500


def install(folder: pathlib.Path) -> list[str]:
    """Returns the command that runs classes."""
    return packages.java("upstream", ["Upstream", "BaseConf", "BrokerController"], folder)


def certificate(folder: pathlib.Path) -> dict[str, pathlib.Path]:
    """Returns the settings for a self-signed certificate."""
    chain, key = folder / "tls.crt", folder / "tls.key"
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost".split()
    command.run(*request, "-out", chain, "-keyout", key)
    return {"tlsServerCertPath": chain, "tlsServerKeyPath": key}


def run(folder: pathlib.Path, names: list[str]) -> None:
    tls = certificate(folder) if any(".tls." in name for name in names) else {}
    # With auto-creation, a topic that a test creates on one broker would be routed to all.
    settings = tls | {"autoCreateTopicEnable": "false", "traceTopicEnable": "true"}
    jvms = min(JVMS, len(names) // 8 + 1)
    with cluster.waybill(folder, 3, **settings) as servers:
        environment = {
            "NAMESRV_ADDR": servers.name_servers["broker"],
            "BROKERS": ";".join(servers.brokers.values()),
        }

        def run_share(first: int) -> str:
            share = [*install(folder), *names[first::jvms]]
            return command.run(*share, env=environment, timeout=LIMIT_S, errors="replace")

        with concurrent.futures.ThreadPoolExecutor(jvms) as pool:
            print(*pool.map(run_share, range(jvms)), sep="\n")


if __name__ == "__main__":
    run(pathlib.Path(sys.argv[1]), sys.argv[2:])
