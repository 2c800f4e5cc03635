"""Run: python -m waybill shop --processes 4. Send: charge.send(17, "ann").result()."""

import contextlib
import os
from collections.abc import Iterator
from contextvars import ContextVar

import sentry_sdk
import sqlalchemy
import structlog
import waybill
from sqlalchemy.orm import Session

payments, mails = waybill.Queue("payments", retries=3), waybill.Queue("receipts")
database = sqlalchemy.create_engine(os.environ.get("DATABASE_URL", "sqlite:///shop.db"))
session: ContextVar[Session] = ContextVar("session")


@payments.on_start
@mails.on_start
def start() -> None:
    sentry_sdk.init()  # It reads SENTRY_DSN.
    with database.begin() as connection:
        connection.execute(sqlalchemy.text("create table if not exists charges (cents integer)"))


def commit(own: Session) -> None:
    # After a caught SQL error, PostgreSQL would roll back in silence. This fails instead.
    own.scalar(sqlalchemy.text("select 1"))
    own.commit()


@payments.around_job
@mails.around_job
@contextlib.contextmanager
def scope(job: waybill.Job) -> Iterator[None]:
    structlog.contextvars.bind_contextvars(job=job.id, **job.metadata)
    with sentry_sdk.isolation_scope():
        try:
            with Session(database) as own:
                session.set(own)
                # A checkpoint or a child counts on the rows so far.
                job.before_save(lambda: commit(own))
                yield
                commit(own)
        except Exception as error:
            sentry_sdk.capture_exception(error)
            raise


@payments.job
def charge(job: waybill.Job, cents: int, user: str) -> int:
    sentry_sdk.set_user({"id": user})
    session.get().execute(sqlalchemy.text("insert into charges values (:cents)"), {"cents": cents})
    if cents <= 0:
        raise waybill.Fail("the amount must be above 0")
    receipt.options(id=f"receipt:{job.id}", metadata=job.metadata).send(user)
    return cents


@mails.job
def receipt(job: waybill.Job, user: str) -> None:
    structlog.get_logger().info("sending a receipt", to=user)
