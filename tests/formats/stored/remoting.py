"""Remoting requests, signed by a user."""

import base64
import hmac
import json
import socket
import struct
import time

from stored.expect import WEEK_MS

SEND, PULL, POP, ACK = 10, 11, 200050, 200051


class Connection:
    def __init__(self, address, user):
        host, port = address.split(":")
        self.socket, self.user = socket.create_connection((host, port), 60), user
        self.frames = self.socket.makefile("rb")

    def read(self):
        start = self.frames.read(8)
        if len(start) < 8:
            raise ConnectionResetError("the broker closed the connection")
        size, header_size = struct.unpack(">II", start)
        return json.loads(self.frames.read(header_size)), self.frames.read(size - 4 - header_size)

    def attempt(self, code, body=b"", **fields):
        """Returns the response's code, its fields and its body."""
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        fields = {name: str(value) for name, value in fields.items()} | {"AccessKey": self.user[0]}
        signed = "".join(fields[name] for name in sorted(fields)).encode() + body
        fields["Signature"] = base64.b64encode(
            hmac.digest(self.user[1].encode(), signed, "sha1")
        ).decode()
        header = json.dumps(
            {
                "code": code,
                "language": "JAVA",
                "version": 479,
                "opaque": 1,
                "flag": 0,
                "extFields": fields,
            }
        ).encode()
        self.socket.sendall(
            struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body
        )
        while not (response := self.read())[0]["flag"] & 1:
            pass
        return (
            response[0]["code"],
            (response[0].get("extFields") or {}) | {"remark": response[0].get("remark")},
            response[1],
        )

    def ask(self, code, body=b"", **fields):
        answer, fields, body = self.attempt(code, body, **fields)
        if answer:
            raise RuntimeError(f"request {code}: {answer} {fields['remark']}")
        return fields, body

    def offer(self, topic, body, queue=0, flag=0, **properties):
        return self.attempt(
            SEND,
            body.encode(),
            producerGroup="sample",
            topic=topic,
            defaultTopic="TBW102",
            defaultTopicQueueNums=4,
            queueId=queue,
            sysFlag=flag,
            bornTimestamp=int(time.time() * 1000),
            flag=0,
            reconsumeTimes=0,
            properties="".join(f"{name}\x01{value}\x02" for name, value in properties.items()),
        )

    def send(self, topic, body, queue=0, flag=0, **properties):
        code, fields, _ = self.offer(topic, body, queue, flag, **properties)
        if code:
            raise RuntimeError(f"send to {topic}: {code} {fields['remark']}")
        return fields

    def pull(self, topic, group, offset=0, filtered=False):
        """Returns the code, the next offset and the messages.

        `filtered` leaves the filter to the group's members."""
        own = (
            {"sysFlag": 0}
            if filtered
            else {"sysFlag": 4, "subscription": "*", "expressionType": "TAG"}
        )
        code, fields, body = self.attempt(
            PULL,
            consumerGroup=group,
            topic=topic,
            queueId=0,
            queueOffset=offset,
            maxMsgNums=32,
            commitOffset=0,
            suspendTimeoutMillis=0,
            subVersion=0,
            **own,
        )
        return code, int(fields.get("nextBeginOffset", -1)), list(messages(body))

    def pop(self, topic, group, count=32):
        """Leases messages for a week."""
        code, fields, body = self.attempt(
            POP,
            consumerGroup=group,
            topic=topic,
            queueId=-1,
            maxMsgNums=count,
            invisibleTime=WEEK_MS,
            pollTime=0,
            bornTime=0,
            initMode=0,
            expType="TAG",
            exp="*",
            order="false",
        )
        if code not in (0, 19, 210):
            raise RuntimeError(f"pop of {topic}: {code} {fields['remark']}")
        found = list(messages(body))
        for one in found:
            times = f"{fields['popTime']} {fields['invisibleTime']}"
            extra = f"{one['offset']} {times} 0 0 broker-a {one['queue']} {one['offset']}"
            one["lease"] = {
                "consumerGroup": group,
                "topic": topic,
                "queueId": one["queue"],
                "offset": one["offset"],
                "extraInfo": extra,
            }
        return found

    def ack(self, found):
        for one in found:
            self.ask(ACK, **one["lease"])
        return found

    def drain(self, topic, group):
        """Receives and acknowledges until nothing has come for a second."""
        found, last = [], time.monotonic()
        while time.monotonic() < last + 1:
            if batch := self.ack(self.pop(topic, group)):
                found, last = found + batch, time.monotonic()
            else:
                time.sleep(0.1)
        return found


def messages(data):
    while data:
        size, _, _, queue, _, offset, _, flags = struct.unpack(">IIIIIQQI", data[:40])
        at = 40 + 16 + (20 if flags & 16 else 8) + (20 if flags & 32 else 8) + 12
        end = at + 4 + int.from_bytes(data[at : at + 4], "big")
        pairs = data[end + 1 + data[end] + 2 : size].decode().split("\x02")
        yield {
            "queue": queue,
            "offset": offset,
            "body": data[at + 4 : end].decode(),
            "properties": dict(pair.split("\x01") for pair in pairs if pair),
        }
        data = data[size:]


def bodies(found):
    return [one["body"] for one in found]
