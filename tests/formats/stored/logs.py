"""What the logs of one name contain, on a volume, in a bucket, in PostgreSQL or in a backup."""

import pytest

from stored import consumers, job_queues, joins, libraries, plain, results

# By the number of the store, and then by the name of the log.
CONTENTS = {
    1: dict.fromkeys(["stopped", "killed"], [plain.check_first_format]),
    2: dict.fromkeys(["stopped", "killed"], plain.EVERYTHING),
    3: dict.fromkeys(["stopped", "killed"], consumers.EVERYTHING)
    | {"ahead": [consumers.check_windows], "repaired": [consumers.check_repaired]},
    4: dict.fromkeys(["stopped", "killed"], results.EVERYTHING)
    | {"ahead": results.JOBS, "merged": [results.check_merged]},
    5: dict.fromkeys(["stopped", "killed", "ahead"], job_queues.EVERYTHING)
    | {"merged": [job_queues.check_merged], "earlier": results.EVERYTHING}
    | {"libraries": libraries.EVERYTHING},
    6: dict.fromkeys(["stopped", "killed", "ahead", "cluster"], joins.EVERYTHING),
}


def told(folder, log):
    """Returns the file with what the clients of a log were told, if the sample has one."""
    return next(folder.glob(f"{log}.json"), None)


def cases(*lines):
    """Returns a parameter for each line `SAMPLE LOG…`. CI opens the first, and soak the rest."""
    return [
        pytest.param(sample, log, marks=[pytest.mark.soak] if index else [])
        for sample, *logs in map(str.split, lines)
        for index, log in enumerate(logs)
    ]
