"""Sends through the caller's database connection. It knows drivers only by their methods."""

import inspect
from collections.abc import Mapping
from typing import Any, NamedTuple

from msgspec.json import encode

from ._wire import Fields, present

PLACEHOLDERS = {"numeric_dollar": "${}", "qmark": "?"}


class Outbox(NamedTuple):
    """The place of the SQL function, and the namespace of the queues."""

    schema: str
    namespace: str

    async def send(
        self, transaction: object, queue: str, message: Fields, is_blocking: bool
    ) -> str:
        """Returns the job's id, which is empty with a unique key. A driver's errors pass."""
        options = present(**message)
        function = options.pop("tag")
        body = options.pop("body")
        name = f"{self.namespace}%{queue}" if self.namespace else queue
        values = (name, function, body, encode(options).decode())
        row = await self._execute(transaction, values, is_blocking)
        # The connection's row factory decides the form.
        if isinstance(row, Mapping):
            row = row["id"]
        elif isinstance(row, tuple | list):
            row = row[0]
        id = getattr(row, "id", row) or ""
        # Psycopg decodes no text from a database in SQL_ASCII.
        return id.decode() if isinstance(id, bytes) else str(id)

    def _statement(self, style: str) -> str:
        marks = (PLACEHOLDERS.get(style, "%s").format(number) for number in range(1, 5))
        # A driver would encode the value of a parameter of type json once more.
        template = 'select "{}".send({}::text, {}::text, {}::text::json, {}::text::json) as id'
        return template.format(self.schema, *marks)

    async def _execute(self, target: Any, values: tuple[str, ...], is_blocking: bool) -> Any:
        async def resolve(result: Any) -> Any:
            if not inspect.isawaitable(result):
                return result
            if not is_blocking:
                return await result
            if inspect.iscoroutine(result):
                result.close()
            raise TypeError("this connection is asynchronous; use `await function.asend(...)`")

        def has(method: str) -> bool:
            return callable(getattr(target, method, None))

        if has("exec_driver_sql"):  # SQLAlchemy's connection
            statement = self._statement(target.dialect.paramstyle)
            return (await resolve(target.exec_driver_sql(statement, values))).scalar_one()
        if has("connection") and has("flush"):  # SQLAlchemy's session
            try:
                connection = await resolve(target.connection())
            except Exception as error:
                if type(error).__name__ != "UnboundExecutionError":
                    raise
                raise TypeError(
                    "this session has no default database; pass the connection with the outbox, "
                    'as session.connection(bind_arguments={"mapper": Order})'
                ) from error
            return await self._execute(connection, values, is_blocking)
        if has("fetchval") and not has("acquire"):  # asyncpg's connection, but not its pool
            return await resolve(target.fetchval(self._statement("numeric_dollar"), *values))
        if has("cursor"):  # psycopg, Django, and any other of the DB-API
            cursor = target.cursor()
            is_raw = any(kind.__name__.endswith("RawCursor") for kind in type(cursor).__mro__)
            statement = self._statement("numeric_dollar" if is_raw else "format")
            try:
                await resolve(cursor.execute(statement, values))
                return await resolve(cursor.fetchone())
            finally:
                if inspect.isawaitable(closing := cursor.close()):
                    await closing
        # A cursor, or the object of a transaction, leads to its connection.
        owner = getattr(target, "session", None) or getattr(target, "connection", None)
        if owner is None or callable(owner):
            raise TypeError(
                f"transaction must be the connection or session that has your transaction, "
                f"not a {type(target).__name__}"
            )
        return await self._execute(owner, values, is_blocking)
