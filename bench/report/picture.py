"""speed.svg: the rows that have a `label`, as bars."""

import statistics
from html import escape

from report.figures import Figures
from rig.rows import Row

WIDTH, MARGIN, LINE = 720, 16, 22
# Where the labels end and the bars begin, and the longest bar.
LABELS, LEFT, LONGEST = 300, 310, 340
GROUPS = {
    "Node, against BullMQ": ["bullmq"],
    "Python, against Celery": ["celery"],
    "batches, against NATS": ["batches"],
    "gRPC, against NATS": ["nats"],
    "gRPC, against Apache": ["send", "receive"],
    "remoting, against Apache": ["remoting"],
}
# It has its own background, since a page's theme need not be that of the system.
STYLE = """
svg { --back: #fff; --text: #1f2328; --soft: #59636e; --ours: #0969da; --other: #afb8c1 }
@media (prefers-color-scheme: dark) {
  svg { --back: #0d1117; --text: #f0f6fc; --soft: #9198a1; --ours: #4493f8; --other: #656c76 }
}
text { font: 13px system-ui, sans-serif; fill: var(--text) }
.title { font-size: 14px; font-weight: 600 } .end { text-anchor: end }
.note { font-size: 12px; fill: var(--soft) } line { stroke: var(--text); stroke-dasharray: 2 2 }
.back { fill: var(--back) } .ours { fill: var(--ours) } .other { fill: var(--other) }
"""


class Canvas:
    """Elements from top to bottom."""

    def __init__(self) -> None:
        self.parts: list[str] = []
        self.y = 6

    def text(self, x: float, words: str, kind: str = "", below: int = 0) -> None:
        """Writes on the current line, or below it."""
        place = f'x="{x:.0f}" y="{self.y + below}"'
        self.parts.append(f'<text {place} class="{kind}">{escape(words)}</text>')

    def line(self, words: str, kind: str) -> None:
        """Writes a line of its own."""
        self.y += LINE
        self.text(MARGIN, words, kind)

    def bar(self, label: str, share: float, value: str, kind: str, level: float = 0) -> None:
        """Draws a bar with a share of the longest. Its value keeps clear of a line at `level`."""
        self.y += LINE
        length = LONGEST * share
        self.text(LABELS, label, "end")
        size = f'width="{length:.0f}" height="14" rx="2"'
        self.parts.append(f'<rect x="{LEFT}" y="{self.y - 12}" {size} class="{kind}"/>')
        self.text(LEFT + LONGEST * max(share, level) + 6, value)


def labelled(figures: Figures, stages: list[str]) -> list[Row]:
    """Returns the rows of these stages that belong in the picture."""
    measured = (figures.stages[name] for name in stages if name in figures.stages)
    return [row for stage in measured for row in stage.rows if row.label]


def ratios(figures: Figures) -> dict[str, list[tuple[str, float]]]:
    """Returns Waybill's rates as multiples of the other server's, with their labels, by group."""
    return {
        name: [(row.label, statistics.median(row.ratios())) for row in rows]
        for name, stages in GROUPS.items()
        if (rows := [row for row in labelled(figures, stages) if row.ratios()])
    }


def throughput(canvas: Canvas, figures: Figures, most: float) -> None:
    """Draws the ratios, of which `most` would fill the width."""
    if not (groups := ratios(figures)):
        return
    canvas.line("Waybill's messages a second, as a multiple of the other's", "")
    top = canvas.y + 10
    for name, bars in groups.items():
        canvas.y += 6
        canvas.text(MARGIN, name, below=LINE)
        for label, ratio in bars:
            value = f"{ratio:.{1 if ratio >= 2 else 2}f} ×"
            canvas.bar(label, ratio / most, value, "ours", level=1 / most)
    x = LEFT + LONGEST / most
    canvas.parts.append(f'<line x1="{x:.0f}" x2="{x:.0f}" y1="{top}" y2="{canvas.y + 8}"/>')
    canvas.y += LINE - 2
    canvas.text(x - 4, "1 × is level", "note")
    canvas.y += 6


def jobs(canvas: Canvas, figures: Figures) -> None:
    """Draws the seconds that a batch of long jobs takes."""
    for row in labelled(figures, ["jobs"]):
        times = {"Waybill": row.ours, "NATS, pull consumers": row.theirs}
        times |= {other.label: other.theirs for other in labelled(figures, ["apache-jobs"])}
        seconds = {name: statistics.median(values) for name, values in times.items() if values}
        canvas.line(f"Time for {row.label}; shorter is better", "")
        canvas.y += 6
        for name, value in seconds.items():
            kind = "ours" if name == "Waybill" else "other"
            canvas.bar(name, value / max(seconds.values()), f"{value:.0f} s", kind)
        canvas.y += 6


def render(plain: Figures, guided: Figures) -> str:
    """Returns the picture: each build under its own title, on one scale."""
    canvas = Canvas()
    groups = [*ratios(plain).values(), *ratios(guided).values()]
    most = max([1, *(ratio for bars in groups for _, ratio in bars)])
    for title, figures in (("Built with", plain), ("Profile-guided, built with", guided)):
        if origin := figures.origin:
            canvas.line(f"{title} {origin.build}", "title")
            canvas.line(f"Commit {origin.commit}, on {origin.machine.partition(',')[0]}", "note")
            throughput(canvas, figures, most)
            jobs(canvas, figures)
            canvas.y += 8
    flush = "With BullMQ and Celery, both sides sync every write; elsewhere, neither does."
    canvas.line(f"Messages have 1 KiB. {flush}", "note")
    size = f'width="{WIDTH}" height="{canvas.y + MARGIN}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} viewBox="0 0 {WIDTH} '
    head += f'{canvas.y + MARGIN}" role="img"><title>Waybill against other queues</title>'
    back = f'<rect {size} rx="6" class="back"/>'
    return "\n".join([head, f"<style>{STYLE}</style>", back, *canvas.parts, "</svg>\n"])
