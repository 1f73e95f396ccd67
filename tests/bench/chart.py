"""Draws the comparison with MinIO as SVG: a panel for each setup, and a bar for each ratio of rates."""

import math
import statistics
from html import escape
from typing import NamedTuple

from tests.bench.paired import format_figure

_PANEL, _LINE, _TOP = 440, 20, 64  # the width of a panel, the height of a bar's line, the headings
_AXIS, _DOUBLING = 250, 40  # the position of the ratio 1 in a panel, and the length of a factor 2
_MOST_DOUBLINGS = 2  # a longer bar is cut off, and its label still has the true ratio
_FASTER, _SLOWER = "#0072b2", "#d55e00"  # distinct with every kind of colour blindness


class Bar(NamedTuple):
    """The rates of both stores in each pair of runs."""

    label: str
    ours: list[float]
    theirs: list[float]

    @property
    def ratio(self):
        """The median of the pairs' ratios."""
        return statistics.median(a / b for a, b in zip(self.ours, self.theirs, strict=True))


def draw_chart(panels, caption):
    """Returns the chart of `panels`, which maps titles to lists of bars.

    The scale is logarithmic, so that half the rate looks as large as twice the rate.
    """
    step = (max(map(len, panels.values()), default=0) + 2) * _LINE
    width, height = 2 * _PANEL, _TOP + math.ceil(len(panels) / 2) * step
    size = f'width="{width}" height="{height}" viewBox="0 0 {width} {height}"'
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">',
        f'<rect width="{width}" height="{height}" fill="white"/>',
        _text(12, 22, "Throughput: storectl ÷ MinIO", 'font-size="16" font-weight="bold"'),
        _text(12, 40, caption, 'fill="#555"'),
    ]
    for number, (title, own) in enumerate(panels.items()):
        row, column = divmod(number, 2)
        parts.append(f'<g transform="translate({column * _PANEL} {_TOP + row * step})">')
        parts += [*_panel(title, own), "</g>"]
    return "\n".join([*parts, "</svg>\n"])


def _panel(title, bars):
    right = 'text-anchor="end" fill="#555"'
    yield _text(12, 8, title, 'font-weight="bold"')
    yield _text(_PANEL - 12, 8, "storectl / MinIO", right)
    for line, bar in enumerate(bars, 1):
        y, is_faster = 8 + line * _LINE, bar.ratio >= 1
        length = round(min(abs(math.log2(bar.ratio)), _MOST_DOUBLINGS) * _DOUBLING)
        x, colour = (_AXIS, _FASTER) if is_faster else (_AXIS - length, _SLOWER)
        yield _text(12, y, bar.label)
        yield f'<rect x="{x}" y="{y - 11}" width="{length}" height="14" fill="{colour}"/>'
        label_x, anchor = (_AXIS - 6, "end") if is_faster else (_AXIS + 6, "start")
        yield _text(label_x, y, f"{bar.ratio:.2f}×", f'text-anchor="{anchor}" fill="{colour}"')
        rates = " / ".join(format_figure(statistics.median(x)) for x in (bar.ours, bar.theirs))
        yield _text(_PANEL - 12, y, rates, right)
    yield f'<path d="M{_AXIS} 14v{len(bars) * _LINE}" stroke="black"/>'


def _text(x, y, text, attributes=""):
    return f'<text x="{x}" y="{y}" {attributes}>{escape(text)}</text>'
