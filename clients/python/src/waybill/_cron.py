"""Finds the plain mistakes in a cron expression at once. The server has the last word."""

import re

MONTHS = ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC")
WEEKDAYS = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
MONTH_DAYS = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)
# The name, the bounds, the names of the values, and the forms that only the server reads.
FIELDS = (
    ("minute", 0, 59, (), ""),
    ("hour", 0, 23, (), ""),
    ("day", 1, 31, (), r"LW?(/0*[1-9]\d*)?|\d+W"),
    ("month", 1, 12, MONTHS, ""),
    ("weekday", 0, 7, WEEKDAYS, r"0*[0-7](-[0-7])?(#?L|#0*[1-5])"),
)
TERM = re.compile(r"(?:[*?]|(\d+)(?:-(\d+))?|(?=/))(?:/(\d+))?")


def check_cron(cron: str) -> None:
    """Takes an expression with five fields, and raises `ValueError` if it is invalid."""
    fields = cron.upper().split()
    fields[4] = fields[4].removeprefix("+")
    values: dict[str, set[int]] = {}
    for field, (name, low, high, names, special) in zip(fields, FIELDS, strict=True):
        values[name] = set()
        for term in field.split(","):
            numeric = term
            for number, word in enumerate(names, low):
                numeric = numeric.replace(word, str(number))
            is_special = special and re.fullmatch(special, numeric)
            found = range(low, high + 1) if is_special else values_of(numeric, low, high)
            if not found:
                raise ValueError(f"invalid cron expression {cron!r}: bad {name} {term!r}")
            values[name].update(found)
    longest = max(MONTH_DAYS[month - 1] for month in values["month"])
    if fields[4] in ("*", "?") and min(values["day"]) > longest:
        raise ValueError(f"invalid cron expression {cron!r}: it never fires")


def server_form(cron: str) -> str:
    """Keeps `0-SUN` at Sunday alone. The server would read that `SUN` as 7, and run every day."""
    return re.sub(r"\b(0+)-SUN", r"\1-0", cron, flags=re.IGNORECASE)


def values_of(term: str, low: int, high: int) -> range | None:
    if not (match := TERM.fullmatch(term)):
        return None
    start, end, step = match.groups()
    first = int(start or low)
    last = int(end or (high if step or not start else first))
    if high == 7 and last == 0 < first:
        last = 7  # As in SAT-SUN.
    if first < low or last > high or int(step or 1) == 0:
        return None
    return range(first, last + 1, int(step or 1))
