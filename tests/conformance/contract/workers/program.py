"""One job under `waybill work`."""

import os
import signal
import time

import job


def is_told(seconds):
    time.sleep(seconds)
    return signal.SIGTERM in signal.sigpending()


signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
attempt, token = os.environ["WAYBILL_ATTEMPT"], os.environ["WAYBILL_DELIVERY"]
job.run(input(), attempt, token, is_told, victim=os.getppid())
