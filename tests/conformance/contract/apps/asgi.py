"""The handler of wsgi.py, for uvicorn."""

import asyncio

from wsgi import work


async def app(scope, receive, send):
    if scope["type"] != "http":
        return
    headers = {name.decode(): value.decode() for name, value in scope["headers"]}
    body, message = b"", {"more_body": True}
    while message.get("more_body"):
        message = await receive()
        body += message["body"]
    parts = work(headers["waybill-tag"], body, headers.get("waybill-checkpoint", ""))
    first = await asyncio.to_thread(next, parts)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": first, "more_body": True})
    await send({"type": "http.response.body", "body": next(parts)})
