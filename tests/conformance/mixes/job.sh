#!/usr/bin/env bash
# The job of `waybill work` in a mix: job.sh HISTORY WORKER, with "JOB SECONDS FAILURES" as input.
history=$1 worker=$2
read -r job seconds failures
note() { echo "$((${EPOCHREALTIME/[.,]/} / 1000)) $1 $job $worker" >>"$history"; }
note begin
sleep "$seconds"
if ((WAYBILL_ATTEMPT <= failures)); then
    note failed
    exit 1
fi
note "done"
