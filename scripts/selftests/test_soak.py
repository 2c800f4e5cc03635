"""What `make test` leaves out, `make soak` runs."""

import runpy
import subprocess
import unittest

from stages import ROOT

RUNNER = "tests/kubernetes/run"


def listed(*options: str) -> list[str]:
    """Returns a line for each check on Kubernetes that these options choose."""
    command = [str(ROOT / RUNNER), "--list", *options]
    return subprocess.check_output(command, text=True, timeout=60).splitlines()


class Soak(unittest.TestCase):
    def test_every_long_check_on_kubernetes_has_a_stage(self) -> None:
        stages = runpy.run_path(str(ROOT / "scripts" / "test"))["soak_stages"]()
        words = " ".join(word for stage in stages for word in stage.command).split()
        named = [f"--only={words[at + 1]}" for at, word in enumerate(words) if word == "--only"]
        long = {line.split()[0] for line in listed() if "[soak]" in line}
        self.assertEqual(long - {line.split()[0] for line in listed(*named)}, set())
