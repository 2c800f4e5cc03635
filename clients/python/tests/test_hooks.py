"""Hooks, metadata, and what an outcome keeps."""

import asyncio
import contextlib
import contextvars
import functools
import gc
import logging
import threading
import weakref

import pytest
import waybill
from support import echo_on

user = contextvars.ContextVar("user", default=None)


def as_kind(kind, body):
    """Returns the function as a `def`, an `async def`, or a `def` that hides an `async def`."""

    async def awaiting(job, how):
        return body(job, how)

    return {"def": body, "async": awaiting, "hidden": lambda job, how: awaiting(job, how)}[kind]


@pytest.mark.parametrize("kind", ["def", "async", "hidden"])
def test_hooks_nest_and_see_the_outcome_in_the_context_of_the_job(site, caplog, kind):
    queue, seen, logged = site.queue(retries=0), [], []
    caplog.handler.addFilter(lambda record: logged.append(user.get()) or True)

    @queue.around_job
    @contextlib.contextmanager
    def outer(job):
        token = user.set(job.metadata["user"])
        try:
            yield
        except Exception as error:  # This cannot make a success of it.
            seen.append(repr(error.__cause__ or error))
        user.reset(token)

    @queue.around_job
    @contextlib.contextmanager
    def inner(job):
        seen.append((user.get(), job.function))
        yield

    def body(job, how):
        if how == "fail":
            raise waybill.Fail("invalid order") from KeyError("iban")
        return user.get()

    function = queue.job(name="order")(as_kind(kind, body)).options(metadata={"user": "ann"})
    good = function.send("return")
    queue.drain()
    bad = function.options(metadata={"user": "bob"}).send("fail")
    queue.drain()
    assert good.result(0) == "ann"
    assert bad.status().error.startswith("invalid order\nCaused by KeyError: 'iban'")
    assert seen == [("ann", "order"), ("bob", "order"), "KeyError('iban')"]
    assert logged == ["bob"] and "KeyError: 'iban'" in caplog.text


def test_a_hook_has_the_thread_of_its_job_and_can_fail_it(site):
    queue, threads = site.queue(retries=0), []

    @queue.around_job
    @contextlib.contextmanager
    def commit(job):
        threads.append(threading.get_ident())
        yield
        raise OSError("cannot commit")

    run = queue.job(name="note")(lambda job: threads.append(threading.get_ident())).send()
    asyncio.run(queue.adrain())
    assert len(set(threads)) == 1 and run.status().error.startswith("OSError: cannot commit")


def test_a_transaction_commits_before_a_checkpoint_and_a_join(site):
    queue, pending, rows = site.queue(retries=0), [], set()

    def commit():
        if "invalid" in pending:
            raise OSError("cannot commit")
        rows.update(pending)

    @queue.around_job
    @contextlib.contextmanager
    def transaction(job):
        pending.clear()
        job.before_save(commit)
        yield
        commit()

    @queue.job
    def load(job, names):
        for name in names:
            pending.append(name)
            job.save(name)

    @queue.job
    def split(job):
        pending.append("page")
        return job.gather("pages", [read.call()])[0].result()

    @queue.job
    def opaque(job):
        pending.append("opaque")
        return object()

    read = queue.job(name="read")(lambda job: "page" in rows)
    loading, parent, _ = load.send(["first", "invalid"]), split.send(), opaque.send()
    queue.drain()
    assert site.job(loading.id)["checkpoint"] == '"first"' and parent.result(0) is True
    assert rows == {"first", "page"}


def test_an_asynchronous_commit_needs_an_asynchronous_save(site):
    queue, commits = site.queue(retries=0), []

    async def commit():
        commits.append(1)

    @queue.job
    async def load(job):
        job.before_save(commit)
        await job.asave(1)
        job.save(2)

    run = load.send()
    queue.drain()
    assert commits == [1] and site.job(run.id)["checkpoint"] == "1"
    assert "use job.asave" in run.status().error


def test_asynchronous_hooks(site):
    queue, steps = site.queue(), []

    @queue.on_start
    async def load():
        steps.append("load")

    @queue.around_job
    @contextlib.asynccontextmanager
    async def session(job):
        steps.append("open")
        yield
        steps.append("close")

    @queue.job
    async def work(job):
        steps.append("work")

    for _ in range(2):
        work.send()
        queue.drain()
    assert steps == ["load", *["open", "work", "close"] * 2]
    echo_on(queue)
    with pytest.raises(TypeError, match="cannot surround echo"):
        queue.drain()
    with pytest.raises(TypeError, match="needs @contextlib"):
        queue.around_job(session.__wrapped__)


def test_a_hook_stamps_sends_and_the_children_of_joins(site):
    queue, errors = site.queue(), []

    @queue.around_send
    @contextlib.contextmanager
    def stamp(send):
        send.metadata["via"] = send.function
        send.metadata.pop("secret", None)
        try:
            yield
        except waybill.Rejected as error:
            errors.append(error)

    child = queue.job(name="child")(lambda job: job.metadata)

    @queue.job
    def parent(job):
        (run,) = job.gather("one", [child.options(metadata={"own": "ü"}).call()])
        return [job.metadata, run.result()]

    run = asyncio.run(parent.options(metadata={"secret": "x", "request": "r-17"}).asend())
    queue.drain()
    assert run.result(0) == [{"request": "r-17", "via": "parent"}, {"own": "ü", "via": "child"}]
    assert site.job(run.id)["message"]["properties"]["waybill-meta-request"] == "r-17"
    with pytest.raises(waybill.Rejected):
        child.options(metadata={"large": "x" * 100_000}).send()
    assert len(errors) == 1
    with pytest.raises(TypeError, match="str to str"):
        child.options(metadata={"user": 17})


@pytest.mark.parametrize("kind", ["def", "async"])
@pytest.mark.parametrize("has_hook", [False, True])
def test_a_failed_job_frees_its_memory(site, stack, caplog, kind, has_hook):
    caplog.set_level(logging.CRITICAL, "waybill")  # pytest would keep each record.
    queue, alive, counts = site.queue(retries=0), weakref.WeakSet(), []
    gc.disable()
    stack.callback(gc.enable)
    if has_hook:
        queue.around_job(contextlib.contextmanager(lambda job: (yield)))

    class Tensor:
        pass

    def body(job, how):
        alive.add(tensor := Tensor())
        counts.append(len(alive))
        raise MemoryError(type(tensor))

    function = queue.job(name="infer")(as_kind(kind, body))
    for _ in range(3):
        function.send("raise")
    queue.drain()
    assert counts == [1, 1, 1]


def test_outcomes_keep_their_meaning_in_a_task_group(site):
    queue = site.queue(retry_delay=60)
    echo = echo_on(queue)
    groups = [
        [KeyError("k"), waybill.Fail("no")],
        [waybill.RetryAfter(600, "soon"), waybill.RetryAfter(7200, "busy"), waybill.Snooze(1)],
        [waybill.Snooze(7200)],
        [KeyError("k"), waybill.Snooze(7200)],
    ]

    async def together(calls):
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(call()) for call in calls]
        return [task.result() for task in tasks]

    async def throw(error):
        raise error

    @queue.job
    async def raising(job, index):
        inner = functools.partial(together, [functools.partial(throw, e) for e in groups[index]])
        await together([inner])

    @queue.job
    async def joining(job):
        joins = [functools.partial(job.agather, name, [echo.call(name)]) for name in "ab"]
        return [job.attempt, *(runs[0].result() for runs in await together(joins))]

    runs, parent = [raising.send(index) for index in range(len(groups))], joining.send()
    queue.drain()
    statuses = [run.status() for run in runs]
    assert [status.state for status in statuses] == ["failed", "retrying", "snoozed", "retrying"]
    assert [status.error for status in statuses[:2]] == ["no", "busy"]
    assert "KeyError" in statuses[3].error and parent.result(0) == [1, "a", "b"]
