"""What a Django application sees. ../test_django.py starts the server, and runs these."""

import asyncio
import http.client
import json
import os
import subprocess
import sys
import time
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from unittest import mock

import waybill
from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.db import transaction
from django.tasks import default_task_backend, signals
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist, TaskResultMismatch
from django.test import TestCase, TransactionTestCase, tag
from django.utils import timezone
from shop import emails, orders, outbox, samples
from shop.models import Order, Outbox
from shop.samples import Declined, count, echo, flaky, misbehave, wait_for
from waybill.django import Backend


def work(*results, queue="default", backend="default"):
    call_command("waybill_work", queue, backend=backend, until_empty=True)
    for result in results:
        result.refresh()


def post(path, **fields):
    with closing(http.client.HTTPConnection(os.environ["WAYBILL_ENDPOINT"])) as connection:
        connection.request("POST", f"/v1/topics/{path}", json.dumps(fields))
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return json.load(response)


def until(condition):
    end = time.monotonic() + settings.LIMIT_S
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.02)


def ended(result):
    until(lambda: result.refresh() or result.is_finished)
    return result


def listen(case, signal, receiver):
    def receive(sender, task_result, **_):
        assert sender is Backend
        receiver(task_result)

    signal.connect(receive)
    case.addCleanup(signal.disconnect, receive)


class Pods(TestCase):
    def test_all_queues_have_the_namespace_of_the_pod_from_the_start(self):
        def backend(**options):
            # A timeout of its own gives it a client of its own.
            options["timeout"] = settings.LIMIT_S + 1
            return Backend("default", {"QUEUES": ["default", "reports"], "OPTIONS": options})

        with mock.patch.dict(os.environ, WAYBILL_QUEUE="staging%videos"):
            sent = backend().enqueue(echo, [], {})
        self.assertEqual(backend(namespace="staging").get_result(sent.id).status, "READY")


class Results(TestCase):
    def test_a_success_and_its_signals(self):
        heard = []
        for signal in (signals.task_enqueued, signals.task_started, signals.task_finished):
            listen(self, signal, lambda it: heard.append((it.status, it.attempts)))
        listen(self, signals.task_finished, lambda it: 1 / 0)
        sent = echo.using(priority=42, queue_name="reports").enqueue(1, (2,), job="é")
        self.assertEqual(echo.get_result(sent.id), sent)
        with self.assertLogs("django.dispatch"):
            work(queue="reports")
        got = default_task_backend.get_result(sent.id)
        self.assertEqual(got.return_value, [[1, [2]], {"job": "é"}])
        self.assertEqual((got.task, got.args, got.kwargs), (sent.task, [1, [2]], {"job": "é"}))
        self.assertEqual((got.errors, got.attempts), ([], 1))
        self.assertTrue(got.worker_ids[0])
        for moment in (got.enqueued_at, got.started_at, got.last_attempted_at, got.finished_at):
            self.assertAlmostEqual(moment, timezone.now(), delta=timedelta(minutes=20))
        self.assertEqual(heard, [("READY", 0), ("RUNNING", 1), ("SUCCESSFUL", 1)])

    def test_a_key_that_would_arrive_as_text_is_refused(self):
        with self.assertRaisesRegex(ValueError, "without the key 7"):
            echo.enqueue({7: "a"})

    def test_failures(self):
        results = [flaky.enqueue(1), *map(misbehave.enqueue, ("exit", "nan", "object"))]
        with self.assertLogs("django.tasks", "ERROR") as logs:
            work(*results)
        self.assertIn(Declined, [it.exc_info[0] for it in logs.records])
        for result, kind in zip(
            results, (Declined, SystemExit, ValueError, TypeError), strict=True
        ):
            classes = [it.exception_class for it in result.errors]
            self.assertEqual((result.status, result.attempts, classes), ("FAILED", 1, [kind]))
        self.assertRegex(results[0].errors[0].traceback, "(?s)^Traceback.*in flaky.*in attempt 1")

    def test_retries(self):
        patient, finished = flaky.using(backend="patient", queue_name="retried"), []
        listen(self, signals.task_finished, finished.append)
        good, bad = patient.enqueue(2), patient.enqueue(3)
        with self.assertLogs("waybill"):
            while not (good.is_finished and bad.is_finished):
                work(good, bad, queue="retried", backend="patient")
                post("retried/groups/retried/retry", all=True)
        self.assertEqual((good.return_value, good.attempts, len(finished)), ([good.id, 2], 3, 2))
        self.assertEqual([it.exception_class for it in good.errors], [Declined] * 2)
        self.assertEqual([it.traceback.split()[-1] for it in bad.errors], ["1", "2", "3"])
        self.assertLess(good.started_at, good.last_attempted_at)

    def test_priorities(self):
        samples.seen.clear()
        for priority in (-100, -1, 0, 1, 100):
            echo.using(backend="any", queue_name="ranked", priority=priority).enqueue(priority)
        work(queue="ranked", backend="any")
        self.assertEqual(samples.seen, [100, 1, 0, -1, -100])

    def test_run_after_a_snooze_and_a_cancellation(self):
        now, week = timezone.now().replace(microsecond=0), timedelta(weeks=1)
        past, later = (echo.using(run_after=at).enqueue() for at in (now - week, now + week))
        snoozed = misbehave.enqueue("snooze")
        work(past, later, snoozed)
        self.assertEqual((past.status, later.status), ("SUCCESSFUL", "READY"))
        self.assertEqual((snoozed.status, snoozed.attempts, snoozed.errors), ("READY", 0, []))
        self.assertEqual(echo.get_result(later.id).task.run_after, now + week)
        post("default/groups/default/cancel", tag="shop.samples.echo")
        (error,) = ended(later).errors
        self.assertEqual((later.status, error.exception_class), ("FAILED", waybill.JobFailed))
        self.assertIn("cancelled", error.traceback)

    def test_times_without_a_zone(self):
        with self.settings(USE_TZ=False, TIME_ZONE="Asia/Tokyo"):
            now, hour = timezone.now().replace(microsecond=0), timedelta(hours=1)
            local = echo.using(backend="any", queue_name="local")
            past, later = (local.using(run_after=at).enqueue() for at in (now - hour, now + hour))
            work(past, later, queue="local", backend="any")
            self.assertEqual((later.status, later.task.run_after), ("READY", now + hour))
            self.assertAlmostEqual(past.finished_at, now, delta=hour / 2)

    def test_a_broken_receiver_leaves_no_task_running(self):
        listen(self, signals.task_started, lambda it: it.args == [0] and 1 / 0)
        results = echo.enqueue(0), echo.enqueue("\0")
        with self.assertLogs("django.tasks", "ERROR"):
            work(*results)
        self.assertEqual([it.status for it in results], ["FAILED", "SUCCESSFUL"])

    async def test_async_calls_and_a_task_in_the_test_s_transaction(self):
        await Order.objects.acreate(item="tea")
        first, second = await asyncio.gather(count.aenqueue(), count.aenqueue())
        await sync_to_async(work)()
        await first.arefresh()
        second = await count.aget_result(second.id)
        self.assertEqual((first.return_value, second.return_value), (1, 1))

    def test_a_job_runs_only_a_task(self):
        id = echo.enqueue().id
        self.assertRaises(TaskResultMismatch, flaky.get_result, id)
        job = post("default/messages", tag="os.mkdir", body={"args": ["made"], "kwargs": {}})
        for path in ("shop.samples.Path", "shop.absent.task"):
            post("default/messages", tag=path, body={"args": ["made"], "kwargs": {}})
        with self.assertLogs("waybill", "WARNING") as logs:
            work()
        self.assertEqual(sum("leaves such jobs" in line for line in logs.output), 3)
        self.assertFalse(Path("made").exists())
        for id in ("", "default:", "default:../x", "other:1", f"default:{job['messageId']}"):
            self.assertRaises(TaskResultDoesNotExist, echo.get_result, id)

    def test_mistakes_are_explained(self):
        self.assertRaises(TypeError, echo.enqueue, timezone.now())
        self.assertRaisesRegex(InvalidTask, "letters", echo.using, backend="any", queue_name="a.b")
        with self.assertRaisesRegex(ImproperlyConfigured, "retrys.*retries"):
            Backend("x", {"OPTIONS": {"retrys": 1}})
        for word, advice in (
            ("other", "QUEUES"),
            ("--backend=none", "BACKEND"),
            ("--backend=any", "name the queues"),
            ("--concurrency=0", "from 1"),
        ):
            self.assertRaisesRegex(CommandError, advice, call_command, "waybill_work", word)


class Transactions(TransactionTestCase):
    def test_both_recipes_enqueue_only_after_a_commit(self):
        sent = []
        listen(self, signals.task_enqueued, sent.append)
        for place in (orders.place, outbox.place):
            with transaction.atomic():
                place("nothing")
                transaction.set_rollback(True)
            with transaction.atomic():
                place("tea")
                self.assertEqual(sent, [])
            work(*sent)
            self.assertEqual((sent.pop().return_value, sent), ("confirmed tea", []))

    def test_the_outbox_outlasts_a_failure_to_enqueue(self):
        broken = settings.TASKS["default"] | {"OPTIONS": {"namespace": "not.valid"}}
        with self.settings(TASKS={"default": broken}), self.assertLogs("django.db", "ERROR"):
            outbox.place("tea")
        listen(self, signals.task_enqueued, (sent := []).append)
        outbox.relay()
        work(*sent)
        self.assertEqual((sent[0].return_value, Outbox.objects.count()), ("confirmed tea", 0))


class Workers(TransactionTestCase):
    def start(self, *words, stderr=None, **variables):
        words = [sys.executable, "-m", "django", "waybill_work", *words]
        process = subprocess.Popen(words, stderr=stderr, env=os.environ | variables)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def test_two_queues_a_broken_connection_and_a_clean_stop(self):
        worker, long = self.start(), wait_for.using(queue_name="reports").enqueue("stop")
        until(Path("stop.begun").exists)
        self.assertIsNone(ended(samples.break_connection.enqueue()).return_value)
        self.assertEqual(ended(count.enqueue()).return_value, 0)
        worker.terminate()
        self.assertEqual(wait_for.get_result(long.id).status, "RUNNING")
        Path("stop").touch()
        self.assertEqual((worker.wait(), ended(long).status, long.attempts), (0, "SUCCESSFUL", 1))

    def test_a_child_process_can_crash_without_its_worker(self):
        # A quick retry of the crash would be the worker's second and last job.
        pod = {"backend": "unhurried", "queue_name": "children"}
        worker = self.start("children", "--backend=unhurried", "--processes=1", "--max-jobs=2")
        crashed = misbehave.using(**pod).enqueue("crash")
        until(lambda: misbehave.using(**pod).get_result(crashed.id).errors)
        self.assertEqual(ended(count.using(**pod).enqueue()).return_value, 0)
        self.assertEqual(worker.wait(settings.LIMIT_S), 0)

    def test_a_task_in_a_module_that_nothing_has_imported(self):
        long = emails.greet_under_a_name_that_is_much_too_long_for_the_tag_of_a_job
        for task, options in ((emails.greet, []), (long, ["--processes=1"])):
            result = task.using(backend="any", queue_name="emails").enqueue()
            worker = self.start("emails", "--backend=any", "--max-jobs=1", *options)
            self.assertEqual(ended(result).return_value, task.call())
            self.assertEqual(worker.wait(settings.LIMIT_S), 0)

    def test_a_change_restarts_the_worker(self):
        def greeting():
            result = emails.greet.using(backend="any", queue_name="reloaded").enqueue()
            return ended(result).return_value

        worker = self.start("reloaded", "--backend=any", "--reload", "--drain-timeout=1m")
        self.assertEqual(greeting(), "hello")
        source = Path(emails.__file__)
        self.addCleanup(source.write_text, source.read_text())
        source.write_text(source.read_text().replace('"hello"', '"good day"'))
        until(lambda: greeting() == "good day")
        worker.terminate()
        self.assertEqual(worker.wait(settings.LIMIT_S), 0)

    def test_a_pod_needs_only_its_variables_and_logs_tracebacks(self):
        pod = {"backend": "any", "queue_name": "pod"}
        with Path("pod.log").open("w") as log:
            self.start("--backend=any", stderr=log, WAYBILL_QUEUE="pod", WAYBILL_CONCURRENCY="2")
        wait_for.using(**pod).enqueue("pod")
        until(Path("pod.begun").exists)
        ended(flaky.using(**pod).enqueue(1))
        self.assertRegex(Path("pod.log").read_text(), "(?s)RUNNING.*Traceback.*in flaky")

    @tag("soak")
    def test_a_second_signal_returns_the_task(self):
        worker, result = self.start("default"), wait_for.enqueue("twice")
        until(Path("twice.begun").exists)
        worker.terminate()
        time.sleep(2)
        worker.terminate()
        worker.wait(settings.LIMIT_S)
        Path("twice").touch()
        self.start()
        self.assertEqual((ended(result).status, result.attempts), ("SUCCESSFUL", 1))

    @tag("soak")
    def test_the_task_of_a_killed_worker_returns(self):
        worker, result = self.start("default", "--concurrency=2"), wait_for.enqueue("kill")
        until(Path("kill.begun").exists)
        worker.kill()
        worker.wait()
        Path("kill").touch()
        self.start()
        self.assertEqual((ended(result).status, len(set(result.worker_ids))), ("SUCCESSFUL", 2))
        self.assertEqual([it.exception_class for it in result.errors], [waybill.JobFailed])
