"""The worker of examples/http that the argument names, with the suite's job."""

import importlib
import sys

import job


def work(message, stop):
    job.run(message["body"], message["deliveryAttempt"], message["receiptHandle"], stop.wait)
    return "done"


importlib.import_module(sys.argv[1]).main(work, job.CONCURRENCY)
