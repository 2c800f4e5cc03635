"""The libraries' option `transaction`, with the drivers that applications use."""

import asyncio
import contextlib
import re
import runpy
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
import sqlalchemy
import test_django
from harness import LIMIT_S, ROOT, command, installs, needs
from psycopg.rows import class_row, dict_row, namedtuple_row, scalar_row
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import waybill

HERE = Path(__file__).parent
GUIDE = (ROOT / "docs/guide/transactions.md").read_text()
LIBRARY = ROOT / "clients/typescript"


class Notes:
    """A queue whose jobs note their argument."""

    def __init__(self, shop, name, client=None):
        self.shop, self.texts = shop, []
        self.queue = waybill.Queue(name, client=client or shop.client)

        @self.queue.job
        def note(job, text):
            self.texts.append(text)
            return [text, dict(job.metadata)]

        self.note = note
        self.queue.drain()

    def within(self, transaction, **options):
        return self.note.options(transaction=transaction, **options)

    def sent(self, *words):
        self.shop.flush(*words)
        self.queue.drain()
        return sorted(self.texts)


class Undo(Exception):
    pass


def engine_url(shop, driver):
    return shop.url.replace("postgresql:", f"postgresql+{driver}:")


def write(begin, savepoint, send):
    with contextlib.suppress(Undo), begin():
        send("rolled back")
        raise Undo
    with begin():
        send("before")
        with contextlib.suppress(Undo), savepoint():
            send("savepoint")
            raise Undo
        send("later")


async def awrite(begin, savepoint, send):
    with contextlib.suppress(Undo):
        async with begin():
            await send("rolled back")
            raise Undo
    async with begin():
        await send("before")
        with contextlib.suppress(Undo):
            async with savepoint():
                await send("savepoint")
                raise Undo
        await send("later")


def test_psycopg(shop):
    notes, connection = Notes(shop, "psycopg"), shop.connect()
    write(connection.transaction, connection.transaction, notes.within(connection).send)
    assert notes.sent() == ["before", "later"]
    for factory in (dict_row, namedtuple_row, scalar_row, class_row(dict)):
        connection.row_factory = factory
        with connection.transaction() as transaction, connection.cursor() as cursor:
            for target in (transaction, cursor):
                assert notes.within(target, id="own").send("once").id == "own"
    with connection.transaction():
        connection.cursor_factory = psycopg.RawCursor
        notes.within(connection).send("raw")
    assert notes.sent() == ["before", "later", "once", "raw"]
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="exclude each other"):
        notes.within(connection, priority=1, order_key="a").send("never")


def test_sqlalchemy(shop):
    notes, engine = Notes(shop, "sqlalchemy"), sqlalchemy.create_engine(engine_url(shop, "psycopg"))
    shop.stack.callback(engine.dispose)
    with Session(engine) as session, engine.connect() as connection:
        for target in (session, connection):
            write(target.begin, target.begin_nested, notes.within(target).send)
        with session.begin() as transaction:
            notes.within(transaction).send("own")
    assert notes.sent() == ["before", "before", "later", "later", "own"]
    with pytest.raises(TypeError, match="not a Engine"):
        notes.within(engine).send("outside")
    users = sqlalchemy.Table("users", sqlalchemy.MetaData())
    with Session(binds={users: engine}) as session, pytest.raises(TypeError, match="mapper"):
        notes.within(session).send("unbound")


def test_asynchronous_drivers(shop, monkeypatch):
    monkeypatch.syspath_prepend(installs.pip("asyncpg==0.32.0"))
    import asyncpg

    notes = Notes(shop, "asynchronous")

    async def main():
        async with await psycopg.AsyncConnection.connect(shop.url) as connection:
            begin = connection.transaction
            await awrite(begin, begin, notes.within(connection).asend)
            with pytest.raises(TypeError, match="asend"):
                notes.within(connection).send("blocking")
        async with asyncpg.create_pool(shop.url, min_size=1) as pool, pool.acquire() as connection:
            begin = connection.transaction
            await awrite(begin, begin, notes.within(connection).asend)
            with pytest.raises(TypeError, match="not a Pool"):
                await notes.within(pool).asend("outside")
        for driver in ("psycopg", "asyncpg"):
            engine = create_async_engine(engine_url(shop, driver))
            async with AsyncSession(engine) as session, engine.connect() as connection:
                for target in (session, connection):
                    await awrite(target.begin, target.begin_nested, notes.within(target).asend)
            await engine.dispose()

    asyncio.run(main())
    assert notes.sent() == ["before"] * 6 + ["later"] * 6


def test_a_run_waits_for_the_relay(shop):
    notes, connection = Notes(shop, "awaited"), shop.connect(autocommit=True)
    run, own = notes.within(connection).send("a"), notes.within(connection, id="b").send("b")
    doomed = notes.within(connection, delay=3600).send("cancelled")
    with pytest.raises(TimeoutError, match="has not reached the server.*rolled back"):
        run.result(0)
    with ThreadPoolExecutor() as pool:
        results = [pool.submit(wait) for wait in (notes.note.get(run.id).result, own.result)]
        results.append(pool.submit(asyncio.run, run.aresult(LIMIT_S)))
        cancel, status = pool.submit(doomed.cancel), pool.submit(notes.note.get(run.id).status)
        last = pool.submit(lambda: list(notes.note.get(run.id).follow())[-1])
        assert notes.sent() == ["a", "b"]
        assert [result.result(LIMIT_S)[0] for result in results] == ["a", "b", "a"]
        assert cancel.result(LIMIT_S) and status.result(LIMIT_S).id == run.id
        assert last.result(LIMIT_S).state == "succeeded"
    assert doomed.status().state == "cancelled"
    with pytest.raises(waybill.JobNotFound, match="past its retention"):
        notes.note.get(f"{'0' * 20}-tx{10**12:011x}").result()
    with pytest.raises(waybill.Error, match="has no id"):
        notes.within(connection, unique_key="k").send("keyed").result()
    with pytest.raises(TypeError, match="leave out transaction"):
        notes.within(connection).call("joined")


def test_a_run_leaves_alone_another_functions_job_with_its_id(shop):
    notes, connection = Notes(shop, "taken"), shop.connect(autocommit=True)
    other = notes.queue.job(name="other")(lambda job: "foreign")
    ended = other.options(id="ended").send()
    notes.queue.drain()
    waiting = other.options(id="waiting", delay=3600).send()
    for taken in (ended, waiting):
        run = notes.within(connection, id=taken.id).send("a")
        for call in (run.status, run.cancel, run.retry, run.redrive, run.result):
            with pytest.raises(waybill.Rejected, match="function other") as refusal:
                call()
            assert refusal.value.code == "KEY_CONFLICT"
    assert waiting.status().state == "scheduled"


def test_a_rolled_back_job_is_not_reported_as_cancelled(shop):
    notes, connection = Notes(shop, "undone"), shop.connect()
    id = notes.within(connection).send("a").id
    connection.rollback()
    hasty = waybill.Queue("undone", client=waybill.Client(shop.endpoint, timeout=4))
    run = hasty.job(name="note")(lambda job: None).get(id)
    for call in (run.cancel, run.redrive):
        with pytest.raises(waybill.JobNotFound, match="rolled back.*waybill outbox rejected"):
            call()


def test_namespace_schema_hooks_and_trace(shop):
    from opentelemetry.sdk.trace import TracerProvider

    shop.install("--schema=other")
    client = waybill.Client(shop.endpoint, namespace="team", outbox_schema="other", timeout=LIMIT_S)
    notes, read = Notes(shop, "traced", client), shop.reader("team%traced")

    @notes.queue.around_send
    @contextlib.contextmanager
    def add_user(send):
        send.metadata["user"] = "ada"
        yield

    with TracerProvider().get_tracer("shop").start_as_current_span("order") as span:
        run = notes.within(shop.connect(autocommit=True)).send("a")
    assert notes.sent("--schema=other") == ["a"] and run.result()[1] == {"user": "ada"}
    assert f"{span.get_span_context().trace_id:032x}" in read()[0]["properties"]["traceparent"]


def test_the_guide_in_python(shop, monkeypatch):
    shop.sql("create table users (id serial, name text)")
    monkeypatch.setenv("WAYBILL_ENDPOINT", shop.endpoint)
    file = shop.folder / "signup.py"
    file.write_text(re.search(r"```python\n(.*?)```", GUIDE, re.DOTALL)[1])
    module = runpy.run_path(file)
    module["signups"].drain()
    run = module["sign_up"](shop.connect(), "ada")
    assert (shop.flush(), module["signups"].drain(), run.result()) == (1, 1, "welcome, ada")


def test_pg_and_the_guide_in_typescript(shop):
    needs.programs("node")
    if not (LIBRARY / "dist").exists():
        pytest.skip("the library is not built: run scripts/setup libraries")
    shop.sql("create table users (id serial, name text)")
    modules = shop.folder / "node_modules"
    modules.mkdir()
    (modules / "waybill-queue").symlink_to(LIBRARY)
    (modules / "pg").symlink_to(LIBRARY / "node_modules/pg")
    code = re.search(r"```ts\n(.*?)```", GUIDE, re.DOTALL)[1]
    esbuild = LIBRARY / "node_modules/.bin/esbuild"
    (shop.folder / "signup.mjs").write_text(command.run(esbuild, "--loader=ts", input=code))
    shutil.copy(HERE / "with_pg.mjs", shop.folder)
    variables = shop.variables | {"DATABASE_URL": shop.url, "PROGRAM": str(command.WAYBILL)}
    command.run("node", "with_pg.mjs", cwd=shop.folder, env=variables)


def test_django_with_the_option(shop):
    python = test_django.install(test_django.NEWEST)
    shutil.copy(HERE / "with_django.py", shop.folder / "tasks.py")
    variables = shop.variables | {"DATABASE_URL": shop.url, "PROGRAM": str(command.WAYBILL)}
    variables["PYTHONPATH"] = str(ROOT / "clients/python/src")
    command.run(python, "-c", "import tasks; tasks.main()", cwd=shop.folder, env=variables)


def test_the_library_imports_no_driver():
    code = "import sys, waybill; print(*sys.modules)"
    modules = command.run(sys.executable, "-c", code, cwd=ROOT / "clients/python/src").split()
    assert not {"psycopg", "sqlalchemy", "django"} & set(modules)
