"""The lint rule against habits that compress the product's source. `make lint` runs it.

Each habit is tolerated a few times, since it is sometimes the clearest form. With paths as arguments, it lists every
occurrence below them instead.
"""

import ast
import sys
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

from tests.support.checkout import ROOT

PACKAGES = ("cli", "cluster", "ext", "s3", "storectl")
TOLERATED = 20  # occurrences of each habit in all packages
MOST_DECISIONS = 15
MOST_LINES = 60
_BRANCHES = (
    ast.If,
    ast.IfExp,
    ast.For,
    ast.AsyncFor,
    ast.While,
    ast.ExceptHandler,
    ast.comprehension,
    ast.match_case,
)


def find_habits(source: str) -> Iterator[tuple[int, str]]:
    """Yields the line and the name of each occurrence of a habit in a module."""
    for number, line in enumerate(source.splitlines(), 1):
        if "# fmt: skip" in line or "# fmt: off" in line:
            yield number, "code that the formatter skips"
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Assign() if _is_unrelated(node):
                yield node.lineno, "unrelated assignments in one statement"
            case ast.For() | ast.AsyncFor() | ast.comprehension():
                if ast.unparse(node.target) == "one":
                    yield node.target.lineno, "a loop variable named `one`"
                if _hides_condition(node.iter):
                    yield node.iter.lineno, "a condition in the iterable of a loop"
            case ast.FunctionDef() | ast.AsyncFunctionDef():
                if _count_decisions(node) > MOST_DECISIONS:
                    yield node.lineno, f"a function with over {MOST_DECISIONS} decisions"
                if node.end_lineno - node.lineno >= MOST_LINES:
                    yield node.lineno, f"a function of over {MOST_LINES} lines"


def _is_unrelated(assignment: ast.Assign) -> bool:
    """Returns whether a tuple is assigned to a tuple, other than to swap values or to take one and reset it."""
    target = assignment.targets[0]
    if not isinstance(target, ast.Tuple) or not isinstance(assignment.value, ast.Tuple):
        return False
    targets = {ast.unparse(part) for part in target.elts}
    return targets.isdisjoint(ast.unparse(part) for part in assignment.value.elts)


def _hides_condition(iterable: ast.expr) -> bool:
    if not isinstance(iterable, ast.IfExp):
        return False
    return any(ast.unparse(choice) in {"()", "[]"} for choice in (iterable.body, iterable.orelse))


def _count_decisions(function: ast.AST) -> int:
    count = 0
    for node in ast.walk(function):
        if isinstance(node, ast.BoolOp):
            count += len(node.values) - 1
        elif isinstance(node, _BRANCHES):
            count += 1
    return count


def list_occurrences(paths: list[Path]) -> dict[str, list[str]]:
    """Returns the places at which each habit occurs in these modules and directories."""
    places = defaultdict(list)
    for path in paths:
        for module in sorted(path.rglob("*.py")) if path.is_dir() else [path]:
            for line, habit in sorted(find_habits(module.read_text())):
                places[habit].append(f"{module.resolve().relative_to(ROOT)}:{line}")
    return places


if __name__ == "__main__":
    chosen = [Path(argument) for argument in sys.argv[1:]]
    occurrences = list_occurrences(chosen or [ROOT / package for package in PACKAGES])
    complaints = [
        f"{place}: {habit}"
        for habit, places in occurrences.items()
        if chosen or len(places) > TOLERATED
        for place in places
    ]
    sys.exit("\n".join(complaints) or None)
