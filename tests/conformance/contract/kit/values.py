"""Values that some language's JSON changes by default."""

import json

VALUES = {
    "null": None,
    "false": False,
    "2^53 - 1": 2**53 - 1,
    "2^63": 2**63,
    "fractions": [0.1, -2.5e-7, 1e300],
    "empty": ["", [], {}],
    "text": 'ü 𝄞 \u2028 \x00 <&> "\\',
    "JSON as text": '{"a": 1}',
    "lone surrogate": "\ud800",
    "odd keys": {"": 1, "a": None, "A": 2, "$waybill": {}},
}
AT_MS = 1_806_195_600_123


def exchange(trial, worker, senders):
    """Each sender gets every value back from the worker. `senders` has a probe by library."""
    trial.work(4)
    for sender, probe in senders.items():
        caller = trial.caller(probe)
        for name, value in VALUES.items():
            answer = caller.send("save", value=value, retries=0)
            if "id" in answer:
                answer = caller.ask("result", id=answer["id"])
            where = f"{name} from {sender.name}: {answer!a}"
            if "error" in answer:
                assert name in (*sender.refuses, *worker.refuses), where
            else:
                # In Python, False equals 0, and a rounded 2^63 equals the exact one.
                texts = {json.dumps(side, sort_keys=True) for side in (answer.get("value"), value)}
                assert len(texts) == 1, where
        sent = caller.ask("send", steps=["time"], value=None, atMs=AT_MS, options={})
        assert caller.ask("result", id=sent["id"]) == {"value": AT_MS}, sender.name
