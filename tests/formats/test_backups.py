"""The backups of every release can be listed, verified and restored."""

import pytest
from stored import plain
from stored.logs import CONTENTS, cases, told
from stored.server import BROKERS, unpack, verify, waybill

# The backups of each sample from the oldest to the newest, and what each contains.
BACKUPS = {
    "backup-1": {"first": [plain.check_messages], "second": CONTENTS[2]["stopped"]},
    # The date of `first` is the later one.
    "backup-2": {"first": [plain.check_messages], "second": CONTENTS[3]["stopped"]},
    "backup-3": {name: CONTENTS[4][name] for name in ("ahead", "stopped")},
    "backup-4": {name: CONTENTS[5][name] for name in ("stopped", "ahead")},
    "backup-5": {name: CONTENTS[6][name] for name in ("ahead", "stopped", "cluster")},
}


@pytest.mark.parametrize(
    ("sample", "name"),
    cases(
        "backup-1 second first",
        "backup-2 second first",
        "backup-3 ahead stopped",
        "backup-4 stopped ahead",
        "backup-5 stopped ahead cluster",
    ),
)
def test_a_backup_is_restored_whole(sample, name, folder):
    def backup(*words):
        return waybill("backup", *words, "--from", folder / "repository")

    unpack(sample, folder)
    names = [entry["name"] for entry in backup("list")["backups"]]
    assert names == list(BACKUPS[sample])
    waybill("store", "check", folder / "repository")
    backup("verify", name)
    if name == "cluster":
        for broker in BROKERS:
            backup("restore", name, "--log", broker, "--store", folder / name / broker)
    else:
        backup("restore", "latest" if name == names[-1] else name, "--store", folder / name)
    verify(folder / name, told(folder, name), BACKUPS[sample][name])
