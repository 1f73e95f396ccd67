"""The numbers of mechanisms, commands and settings do not grow, so an addition needs a removal.

Lower a cap when you remove something. What the code does not show is counted in docs/internals/mechanisms.md.
"""

import ast
import re
from collections.abc import Iterator

import attrs
import click

from cli.main import main
from cluster.state.config import Config
from tests.support.checkout import ROOT

PACKAGES = ("cli", "cluster", "ext", "s3")
MECHANISMS = ROOT / "docs/internals/mechanisms.md"
CAPS = {
    "documented tasks": 51,
    "documented queues": 14,
    "documented caches": 16,
    "documented timers": 22,
    "loops of tasks": 65,
    "threads": 9,
    "tickers": 2,
    "channels": 8,
    "classes of queues": 6,
    "classes of caches": 3,
    "commands": 221,
    "settings": 71,
}


def parse_product() -> list[ast.AST]:
    """Returns every node of the syntax trees of the product."""
    modules = [path for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    return [node for path in modules for node in ast.walk(ast.parse(path.read_text()))]


def is_task_loop(node: ast.AST) -> bool:
    """Returns whether the node is a `while True` that awaits something, and that only an exception can end."""
    if not isinstance(node, ast.While) or not isinstance(node.test, ast.Constant):
        return False
    kinds = {type(inner) for inner in ast.walk(node)}
    return ast.Await in kinds and not kinds & {ast.Return, ast.Break, ast.Yield}


def count_task_loops(product: list[ast.AST]) -> int:
    return sum(is_task_loop(node) for node in product)


def count_calls(product: list[ast.AST], *names: str) -> int:
    """Returns the number of places that call one of the names, also with a type argument."""
    calls = [node for node in product if isinstance(node, ast.Call)]
    callees = [ast.unparse(call.func).partition("[")[0] for call in calls]
    return sum(callee in names for callee in callees)


def count_classes(product: list[ast.AST], suffix: str) -> int:
    classes = [node for node in product if isinstance(node, ast.ClassDef)]
    return sum(definition.name.endswith(suffix) for definition in classes)


def count_documented(heading: str) -> int:
    """Returns the number of rows in the tables below a heading of the page of mechanisms."""
    sections = re.split(r"^## ", MECHANISMS.read_text(), flags=re.MULTILINE)
    [section] = [text for text in sections if text.startswith(f"{heading}\n")]
    rows = [line for line in section.splitlines() if line.startswith("| ")]
    headers = [row for row in rows if row.endswith("| Where |")]
    return len(rows) - len(headers)


def walk_commands(group: click.Group) -> Iterator[click.Command]:
    """Yields the commands and groups below a group, also the hidden ones."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        yield command
        if isinstance(command, click.Group):
            yield from walk_commands(command)


def count_mechanisms() -> dict[str, int]:
    product = parse_product()
    return {
        "documented tasks": count_documented("Tasks"),
        "documented queues": count_documented("Queues"),
        "documented caches": count_documented("Caches"),
        "documented timers": count_documented("Timers"),
        "loops of tasks": count_task_loops(product),
        "threads": count_calls(product, "threading.Thread"),
        "tickers": count_calls(product, "Ticker"),
        "channels": count_calls(product, "trio.open_memory_channel", "queue.SimpleQueue"),
        "classes of queues": count_classes(product, "Queue"),
        "classes of caches": count_classes(product, "Cache"),
        "commands": len(list(walk_commands(main))),
        "settings": len(attrs.fields(Config)),
    }


def test_no_number_exceeds_its_cap():
    counts = count_mechanisms()
    assert all(counts.values()), "a count no longer finds what it looks for"
    assert {name: count for name, count in counts.items() if count > CAPS[name]} == {}
