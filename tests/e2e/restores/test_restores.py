"""Restores each part of each kind of store to each moment, and compares the result with docs/reference/restores.md.

`pytest tests/e2e/restores -k grown-first_machine-empty` runs one cell. The cells of a store share its history, and run
in turn at the same paths and ports.
"""

import functools
import tempfile
from pathlib import Path

import pytest

from tests.e2e.restores.operators import Operator, StuckError
from tests.e2e.restores.rollbacks import return_to_present, roll_back
from tests.e2e.restores.stores import build_store
from tests.e2e.restores.witness import UnansweredError, Witness
from tests.support.restores.cells import Kind, Moment
from tests.support.restores.outcomes import OUTCOMES, Loss, Outcome
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]

INLINE_BYTES = 4096


@pytest.fixture(scope="module")
def built_store(tmp_path_factory):
    """A function that returns the store of a kind, which it builds at its first call."""
    device = tmp_path_factory.getbasetemp().stat().st_dev
    places = (Path(tempfile.gettempdir()), Path("/dev/shm"))
    others = [place for place in places if place.is_dir() and place.stat().st_dev != device]
    with tempfile.TemporaryDirectory(dir=others[0] if others else None) as other_disk:

        @functools.cache
        def build(kind):
            if kind is Kind.MIRROR and not others:
                pytest.skip("the disks of the mirror need two file systems")
            return build_store(kind, tmp_path_factory.mktemp(kind.name.lower()), Path(other_disk))

        yield build


@pytest.fixture
def store(built_store, cell, tmp_path):
    store = return_to_present(built_store(cell.kind), tmp_path)
    yield store
    store.kill()


@pytest.mark.parametrize("cell", OUTCOMES, ids=lambda cell: cell.name)
def test_restore(store, cell):
    rollback = roll_back(store, cell)
    witness = Witness(store, store.history[rollback.newest], store.history.get(cell.moment))
    operator = Operator(store, witness, OUTCOMES[cell].steps)
    start_others(store, rollback.machines)

    try:
        with witness.watching():
            for machine in rollback.machines:
                machine.start()
            operator.attend()
        if not witness.wrong:
            witness.check_everything()
        assert not witness.wrong, "\n".join(sorted(witness.wrong))
        loss = classify_loss(store, cell.moment, rollback.newest, witness)
        assert Outcome(frozenset(operator.steps), loss) == OUTCOMES[cell]
    except (AssertionError, StuckError, UnansweredError) as error:
        error.add_note("\n".join(["The operator's steps:", *operator.diary]))
        raise


def start_others(store, outdated):
    """Starts the machines that have no outdated part, so that the rest can reach a newer copy."""
    others = [machine for machine in store.machines if machine not in outdated]
    for machine in others:
        machine.start()
    for machine in others:
        block_until(machine.ask_status, describe=machine.log.read_text)


def classify_loss(store, oldest, newest, witness):
    """Returns the loss in the terms of the page. The objects that were given up must be exactly those of one term."""
    given_up = witness.given_up
    if witness.has_returned and not given_up:
        return Loss.CHANGES_AFTER_THE_OLDEST_SNAPSHOT
    loss = Loss.NOTHING if newest is Moment.PRESENT else Loss.LATER_CHANGES
    if not given_up:
        return loss
    objects = store.history[newest].objects
    large = {key for key, body in objects.items() if len(body) > INLINE_BYTES}
    if given_up == large:
        return loss | Loss.LARGE_OBJECTS
    earlier = store.history[oldest].objects if oldest in store.history else {}
    assert given_up == {key for key in large if objects[key] != earlier.get(key)}
    return loss | Loss.NEW_OBJECTS
