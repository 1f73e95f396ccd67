"""No read misses a chosen value while members change. Without any one of the rules, some read does."""

import attrs
import pytest

from cluster.layout.quorum import Quorum
from cluster.topology.changes import positions as changes
from tests.cluster.topology.histories import History, stale

HISTORIES = 3000


@pytest.mark.long
def test_no_read_is_stale_while_drives_are_replaced():
    assert stale(range(HISTORIES)) is None


def test_the_histories_cover_the_relevant_faults():
    histories = [History(seed) for seed in range(250)]
    for history in histories:
        history.run()
    assert sum(h.reads for h in histories) > 2000
    assert sum(h.activations for h in histories) > 40
    assert sum(h.chosen > 0 for h in histories) > 150


@attrs.frozen
class _Lax:
    """A Quorum with one number that is too small by one."""

    n: int
    read_less: int = 0
    accept_less: int = 0

    @property
    def read(self):
        return Quorum(self.n).read - self.read_less

    @property
    def accept(self):
        return Quorum(self.n).accept - self.accept_less


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mutant", "first"),
    [
        (lambda n: _Lax(n, read_less=1), 0),  # synced from one too few
        (lambda n: _Lax(n, accept_less=1), 1265),  # adopted by one too few
    ],
    ids=["sync", "activation"],
)
def test_without_a_rule_a_read_is_stale(monkeypatch, mutant, first):
    """The search begins near a seed that is known to show the fault, and tries all others if it no longer does."""
    monkeypatch.setattr(changes, "Quorum", mutant)
    assert stale([*range(first, HISTORIES), *range(first)]) is not None
