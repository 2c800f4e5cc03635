"""The options of the suites. What all of them share is in harness/plugin.py."""

pytest_plugins = ["harness.plugin"]


def positive(text):
    if (number := int(text)) < 1:
        raise ValueError(text)
    return number


def pytest_addoption(parser):
    add = parser.getgroup("waybill").addoption
    add("--keep-logs", action="store_true", help="keep the servers' logs of passed checks too")
    servers = ["cluster", "standalone", "apache"]
    add("--server", choices=servers, default="cluster", help="remoting: what the clients meet")
    add("--silent", type=positive, default=12, help="workers: seconds of the long job")
    add("--rounds", type=positive, default=20, help="objects: takeovers of each soak check")
    add("--outage", type=positive, default=45, help="objects: seconds of each long outage")
    add("--seeds", type=int, nargs="+", metavar="N", help="mixes, differential: other seeds")
    sources = ["live", "record", "reuse"]
    add("--apache", choices=sources, help="differential: where Apache's observations come from")
    add("--record", action="store_true", help="transcripts: write down today's answers")
