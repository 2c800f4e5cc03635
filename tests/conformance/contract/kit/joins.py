"""The cases of a job that waits for its children."""

from contract.kit.cases import case
from contract.kit.trial import Trial

# Together these take more than one request, and their results more than one page.
LARGE = [letter * 400_000 for letter in "abcde"]


@case
def joins(trial: Trial) -> None:
    """A parent frees the only slot for its children, and fails with a child that has failed."""
    trial.create()
    fault = trial.proxy.plan("lose response", "/joins/", "waiting")
    # More than one request takes.
    values = [*range(3), *(letter * 300_000 for letter in "abc")]
    parent = trial.send("gather", value=[{"steps": [], "value": value} for value in values])
    empty = trial.send("gather", value=[])
    failing = trial.send("gather", value=[{"steps": []}, {"steps": ["fail"]}])
    trial.work()
    assert trial.result(parent) == values and fault.has_struck
    assert set(trial.attempts(parent)) == {1}
    assert all(trial.attempts(f"{parent}/parts/{index}") == [1] for index in range(len(values)))
    assert trial.result(empty) == []
    status = trial.reaches(failing, "failed")
    assert status["attempts"] == 1 and "a failure" in status["error"]


@case
def waits(trial: Trial) -> None:
    """A run that catches its wait begins nothing further, and neither succeeds nor fails."""
    trial.create()
    parents = [trial.send("careless", value=ending) for ending in ("return", "fail")]
    trial.work(2)
    for parent in parents:
        assert trial.result(parent) == "true", "a false answer is saved or returned"
        assert trial.result(f"{parent}/second/0") == "true", "a join has begun on a false answer"
        assert trial.attempts(parent) == [1, 1, 1]
    # Each parent has two children, and sends one job in its last run.
    trial.until("all jobs end", lambda: not trial.count("waiting") + trial.count("running"))
    assert trial.count("succeeded") == 4 * len(parents), "a false answer is sent"

    # Each child ends only after the gate is open, so both joins must begin in the first run.
    children = [{"steps": ["wait"], "value": side} for side in ("left", "right")]
    parent = trial.send("side-by-side", value=children)
    for side in ("left", "right"):
        trial.event("begin", f"{parent}/{side}/0")
    trial.open_gate()
    assert trial.result(parent) == ["left", "right"]


def run_twice(trial: Trial, steps: list[str], first: list[str], later: list[str]) -> list[str]:
    """Sends a parent for each step, and changes the file of calls after their first runs."""
    (trial.folder / "open").unlink(missing_ok=True)
    (trial.folder / "calls").write_text("\n".join(first))
    # The last job is older than the children, and keeps them from the only slot.
    jobs = [{"tag": "script", "body": {"steps": [step]}} for step in [*steps, "wait"]]
    sent = trial.request("POST", f"topics/{trial.queue}/messages/batch", {"messages": jobs})
    *parents, gate = [result["messageId"] for result in sent["results"]]
    trial.event("begin", gate)
    (trial.folder / "calls").write_text("\n".join(later))
    trial.open_gate()
    return parents


@case
def changed_calls(trial: Trial) -> None:
    """Each call gets its own result, or the parent fails. A function makes its calls once."""
    trial.create()
    trial.work()
    first = ["x", "y", "x", *LARGE]
    listed, made = run_twice(trial, ["gather-file", "gather-once"], first, first[::-1])
    is_matched = trial.result(listed) == first[::-1]
    assert is_matched, "a call has got another's result"
    has_calls = trial.result(made) == [[value, value] for value in first]
    assert has_calls and len(trial.events("make", made)) == 1

    (changed,) = run_twice(trial, ["gather-file"], ["x", "y"], ["x", "z"])
    status = trial.reaches(changed, "failed")
    assert status["attempts"] == 1 and "the argument value" in status["error"]
