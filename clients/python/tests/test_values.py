"""A value arrives as it was sent, or its sender gets an error."""

import json
import math
import uuid
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Literal
from zoneinfo import ZoneInfo

import pydantic
import pytest
import waybill
from pydantic import BaseModel, Field
from support import reaches


class Login(BaseModel):
    password: pydantic.SecretStr


class User(BaseModel):
    user_id: int = Field(0, serialization_alias="userId")


class Hidden(BaseModel):
    number: int = Field(0, exclude=True)


class Patch(BaseModel):
    kind: Literal["patch"] = "patch"
    id: uuid.UUID = Field(default_factory=uuid.uuid4)
    tags: list[str] = Field(default_factory=list)
    name: str | None = None
    age: float | None = None


class Box[T](BaseModel):
    content: T


class Twin(BaseModel):
    content: Any


class Admin(User):
    rights: int = 0


@dataclass
class Wrapped:
    user: User
    data: bytes


@dataclass
class Card:
    number: str


@dataclass
class GiftCard(Card):
    cents: int


@dataclass
class Entity:
    note: Any = field(compare=False)


@dataclass
class Voucher:
    number: str


@dataclass
class Bank:
    number: str
    country: str


@dataclass
class Payment:
    means: Card | Bank
    receipt: Path | str
    earlier: Payment | None = None


class Number(float):
    pass


class Text(str):
    def __str__(self):
        return self


def passed(kind, value):
    """Returns what a job receives for a value. `Job().gather` takes it through its JSON."""
    received = []

    @waybill.Queue("q").job
    def take(job, value: kind) -> kind:
        received.append(value)
        return value

    (child,) = waybill.Job().gather("a", [take.call(value)])
    assert [child.result()] == received
    return received[0]


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (User, User(user_id=7)),
        (Wrapped, Wrapped(User(user_id=7), b"\xff")),
        (dict[int, User | None], {1: User(user_id=7), 2: None}),
        (list[Twin | Patch | str], [Patch(age=1), Twin(content="*" * 10), "text"]),
        (Box[date], Box(content=date(2027, 1, 2))),
        (Box[bytes], Box[bytes](content=b"text")),
        (pydantic.RootModel[list[Patch]], pydantic.RootModel[list[Patch]]([Patch()])),
        (pydantic.HttpUrl, pydantic.HttpUrl("http://127.0.0.1/a")),
        (pydantic.PositiveInt, 1),
        (tuple[float, str, Path, None], (Number(1.5), Text("a"), Path("a/b"), None)),
        (str | Path, "a"),
        (Path | str | None, Path("a")),
        (uuid.UUID | str, "a"),
        (uuid.UUID | str, uuid.UUID(int=1)),
        (datetime | date, date(2027, 1, 2)),
        (Card | Bank, Bank("1", "DE")),
        (Any, {"a": [2**70, 1.5, None]}),
        (Card | dict, {"a": 1}),
        (list[int] | tuple[int, ...], [1]),
        (dict[int, tuple[Card | Bank, ...]], {1: (Card("1"), Bank("2", "DE"))}),
        (Payment, Payment(Bank("1", "DE"), Path("a"), Payment(Card("2"), Path("b")))),
    ],
)
def test_values_arrive_unchanged(kind, value):
    assert passed(kind, value) == value


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [
        (Login, Login(password="dummy"), "stars"),
        (Any, [Box(content=Login(password="dummy"))], "stars"),
        (pydantic.SecretStr, pydantic.SecretStr("dummy"), "stars"),
        (list[Hidden], [Hidden(number=7)], "value.0.number would arrive with another value"),
        (Box | Twin, Twin(content=1), "Twin would arrive as Box"),
        (Card | Voucher, Voucher("1"), "Voucher would arrive as Card"),
        (str | bytes, b"\xff", "bytes would arrive as str"),
        (Any, b"\xff", "bytes would arrive as str"),
        (Any, Decimal("1.10"), "Decimal would arrive as str"),
        (Any, {"size": (1, 2)}, "value.size: tuple would arrive as list"),
        (Any, [{7: "a"}], "value.0 would arrive without the key 7"),
        (Any, Patch(), "Patch would arrive as dict"),
        (str | Path, Path("a"), "Path would arrive as str"),
        (Card, {"number": "1"}, "dict would arrive as Card"),
        (Card, GiftCard("1", 500), "GiftCard would arrive as Card"),
        (list[Entity], [Entity(b"a")], "value.0.note: bytes would arrive as str"),
        (User, Admin(rights=7), "Admin would arrive as User"),
        (Twin, Twin(content=[date(2027, 1, 2)]), "value.content.0: date would arrive as str"),
        (Twin | dict[str, Any], {"a": b"\xff"}, "bytes would arrive as str"),
        (int, "17", "Expected `int`, got `str`"),
        (list[str], [None], "Expected `str`, got `null`"),
        (Card | Bank, 1, "no member of the union fits"),
        (float | None, math.inf, "NaN"),
        (Any, {"a": [Number("nan")]}, "NaN"),
        (Patch, Patch(age=math.inf), "NaN|another value"),
        (Twin, Twin(content=math.nan), "NaN|float would arrive as NoneType"),
    ],
)
def test_a_value_that_would_change_is_refused(kind, value, text):
    with pytest.raises(ValueError, match=text):
        passed(kind, value)


def test_pydantic_checks_its_own_types():
    assert passed(pydantic.HttpUrl, "http://127.0.0.1/a").path == "/a"
    with pytest.raises(waybill.JobFailed, match="greater than 0"):
        passed(pydantic.PositiveInt, -1)


def test_a_time_in_the_hour_that_a_clock_repeats_arrives():
    time = datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert passed(datetime, time).timestamp() == time.timestamp()


@pytest.mark.parametrize("value", [{1: "done"}, (1, 2), b"a", Card("1"), Patch()])
def test_a_checkpoint_that_would_change_is_refused(value):
    job = waybill.Job(checkpoint={"1": "done"})
    with pytest.raises(ValueError, match=r"^checkpoint.* would arrive"):
        job.save(value)
    assert job.checkpoint == {"1": "done"}


def test_a_sender_leaves_to_the_worker_what_only_that_can_judge():
    queue, checks = waybill.Queue("q"), []

    @dataclass
    class Upload:
        path: str

        def __post_init__(self):
            checks.append(Path(self.path).stat())

    @queue.job
    def elsewhere(job, id: int) -> int:
        """Its worker is in TypeScript."""

    @queue.job
    def here(job, upload: Upload, order: "Absent") -> int:  # noqa: F821, UP037
        return 1

    here.call({"path": "only on the worker"}, [1])
    with pytest.raises(ValueError, match="Expected `int`"):
        elsewhere.call("17")


@pytest.mark.parametrize(
    ("kind", "value", "text"),
    [(int, 1.5, "Expected `int`"), (Any, {1: "a"}, "key 1"), (Card, GiftCard("1", 5), "as Card")],
)
def test_a_result_that_would_change_fails_its_job(site, kind, value, text):
    queue = site.queue()

    @queue.job
    def loss(job) -> kind:
        return value

    run = loss.send()
    queue.drain()
    assert text in reaches(run, "failed").error and run.status().attempts == 1


def test_unset_fields_stay_unset_and_a_changed_result_fails(site):
    queue = site.queue()

    @queue.job
    def update(job, box: Box[list[Patch]]) -> Patch:
        assert box.content[0].model_fields_set == {"kind", "id", "age"}
        return box.content[0]

    @queue.job
    def hide(job) -> Hidden:
        return Hidden(number=7)

    run, hidden = update.send(Box(content=[patch := Patch(age=7)])), hide.send()
    queue.drain()
    assert run.result(0) == patch and "name" in json.loads(site.job(run.id)["result"])
    assert "result.number would arrive" in reaches(hidden, "failed").error


def test_a_worker_names_an_annotation_that_it_cannot_use(site):
    queue = site.queue()

    @queue.job
    def odd(job) -> Absent: ...  # noqa: F821

    with pytest.raises(TypeError, match="`result` of odd"):
        queue.drain()


def test_an_annotation_may_name_a_class_that_is_defined_later(site):
    queue = site.queue()

    @queue.job
    def first(job, clips: list[Clip]) -> Clip | None:
        return Clip(clips[0].seconds)

    @dataclass
    class Clip:
        seconds: int

    run = first.send([Clip(7)])
    queue.drain()
    assert run.result(0) == Clip(7)
