"""The nginx that `scripts/setup` unpacks, with its defaults and all its files in one folder."""

import os
from pathlib import Path

from harness import needs

TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


def command(folder: Path, server: str) -> list[object]:
    """Returns the command that serves a `server` block, or skips the check."""
    program = needs.unpacked("nginx")
    folder.mkdir()
    # Root's workers would run as nobody, who cannot enter the folder.
    user = "user root;" if os.getuid() == 0 else ""
    paths = "".join(f"{name}_temp_path {name};" for name in TEMPORARY)
    text = f"daemon off; {user} pid pid; events {{}} http {{ access_log off; {paths}\n{server}}}"
    (folder / "nginx.conf").write_text(text)
    return [program, "-e", "stderr", "-p", folder, "-c", "nginx.conf"]
