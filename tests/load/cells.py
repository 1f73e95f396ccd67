"""The cells of the sweep, and what their results must be."""

from collections.abc import Mapping

import attrs

from tests.support.load.clients import KIB, MIB

LINK, DISK, CPU = "link", "disk", "cpu"
AT_SLOW_MACHINE = (
    " at the slow machine"  # follows the kind of a failure of that machine's own clients
)
_FACTORS = {"full": (1,), LINK: (2, 10, 100), DISK: (2, 10, 100), CPU: (2, 10, 100), "all": (2, 10)}
_SLOW_PARTS = {
    "full": (),
    LINK: (LINK,),
    DISK: (DISK,),
    CPU: (CPU,),
    "all": (LINK, DISK, CPU),
}


@attrs.frozen
class Cell:
    """A cluster in which something is `factor` times slower than usual."""

    machines: int
    kind: str
    factor: int = 1

    def __str__(self) -> str:
        return f"{self.machines}-{self.kind}" + (f"-{self.factor}" if self.factor > 1 else "")

    @property
    def slow_machine(self) -> int | None:
        """The number of the machine that is slower than the others."""
        return None if self.kind in {"full", "all"} else self.machines - 1

    @property
    def allowed_failures(self) -> set[str]:
        """The kinds of failures that break no promise. A machine with 1 % of a core cannot serve its own clients."""
        if self.kind == CPU and self.factor == 100:
            return {TimeoutError.__name__ + AT_SLOW_MACHINE}
        return set()

    @property
    def sizes(self) -> list[int]:
        """The sizes of the objects. Slower clusters get smaller ones, so that a cell takes seconds."""
        if self.kind == "full":
            return [8 * MIB]  # the parts of `aws s3 cp`
        divisor = self.factor if self.kind == "all" else 1
        return [size // divisor for size in (4 * MIB, 256 * KIB, 2 * MIB, MIB)]

    @property
    def clients(self) -> int:
        """The number of clients."""
        return self.machines * 7

    def slowness(self, part: str, count: int) -> list[int]:
        """Returns the factor for each of the `count` parts of one kind."""
        factor = self.factor if part in _SLOW_PARTS[self.kind] else 1
        return [factor if self.slow_machine is None else 1] * (count - 1) + [factor]


CELLS = [
    Cell(machines, kind, factor)
    for machines in (3, 5)
    for kind, factors in _FACTORS.items()
    for factor in factors
]


@attrs.frozen(kw_only=True)
class Result:
    """What a cell has shown. The first three fields cover the time until a machine was destroyed."""

    mib_per_second: float
    failures: Mapping[str, int]  # by their kind, without SlowDown
    slow_downs: int
    named: Mapping[int, str]  # the machines that the status calls "slow" or "down"
    has_status: bool = True  # False if the request for it failed
    destroyed: int | None  # None if no machine could be spared
    acknowledged: int
    lost: int


def find_problems(cell: Cell, result: Result) -> list[str]:
    """Returns the promises that the store has broken."""
    has_lost_redundancy = result.destroyed in {None, cell.slow_machine}
    slow_machines = set(range(cell.machines)) if cell.kind == "all" else {cell.slow_machine}
    checks = {
        "objects lost": result.lost,
        "requests failed": result.failures.keys() - cell.allowed_failures,
        "no progress": not result.mib_per_second,
        "no status": not result.has_status,
        "wrong machine named": result.named.keys() - slow_machines,
        "redundancy reduced without a named cause": has_lost_redundancy and not result.named,
    }
    return [problem for problem, is_found in checks.items() if is_found]
