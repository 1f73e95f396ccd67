"""Two stores that replicate to each other end with the same versions in the same order, but not without a safeguard."""

import pytest
import trio

from cluster.objects.model import Imported
from cluster.objects.spill import listing, registers
from cluster.objects.write import imported
from cluster.register import order, spill
from cluster.register.keys import is_spill
from cluster.register.records import decode_state
from s3.objects import merging
from tests.sim.replicas import Side, scenario
from tests.sim.seeds import find_violation
from tests.support.sim.mutants import edited
from tests.support.sim.run import simulate

pytestmark = [pytest.mark.sim, pytest.mark.slow]

# The function, the text that is replaced in it, its replacement, and what the checks then say.
MUTANTS = {
    "ids-are-ballots": (order._next_order, "packed > highest", "True", "not the newest"),
    "replicas-go-on-top": (
        order.add_version, "other: other.order", "other: other.version_ballot", "",
    ),
    "no-duplicate-check": (
        order.may_insert, "find_inserted(insertion, base)", "None", "listed twice",
    ),
    "spills-are-not-searched": (order.may_insert, "insertion.order >= spilled.edge", "True", ""),
    "deletions-are-forgotten": (order.was_deleted, "insertion.order in base.deleted", "False", "come back"),
    "spilled-deletions-are-forgotten": (registers.change_version, "version.is_replica", "False", "come back"),
    "no-aliases": (registers._move_out, "ref, filled.versions", "ref, ()", ""),
    "ranges-overlap": (spill.must_join, "late.order <= highest or ", "", ""),
    "copies-are-listed": (listing._merge, "version.order: version", "id(version): version", "listed twice"),
    "foreign-ids-move-the-clock": (
        imported.commit_imported, "    def revise_proposal",
        (
            "    registers.clock.advance_past(BALLOT_ZERO.unpack(wanted.order or bytes(16)))\n"
            "\n    def revise_proposal"
        ), "clock",
    ),
    "the-last-to-arrive-wins": (merging.merge_changes,
                                "meta.changed.tags_ms, sorted(meta.tags.items())", "0", "differ"),
}  # fmt: skip


@pytest.mark.long
def test_a_history_that_arrives_in_any_order_fills_registers_of_bounded_size():
    async def main(rng, trace):
        async with trio.open_nursery() as nursery:
            side = Side(rng, nursery, trace, "target")
            side.is_calm = True
            await side.begin((0, 100))
            orders = [number.to_bytes(16) for number in range(1, 71)]
            for number, key in enumerate(rng.sample(orders, len(orders))):
                await side.add((number, 100), imported=Imported(0, key, is_replica=True))
            await trio.sleep(2)
            versions = [version for version in await side.versions() if version.is_replica]
            assert [version.version_id for version in versions] == orders[::-1]
            for version in versions:
                await side.read(version)
            spills = [head for row, head in side.world.newest().items() if is_spill(row)]
            sizes = [len(decode_state(head.state).versions) for head in spills]
            assert max(sizes) <= spill.MOST_VERSIONS
            assert sum(map(bool, sizes)) <= 12
            nursery.cancel_scope.cancel()

    simulate(main, seed=1)


@pytest.mark.long
@pytest.mark.parametrize("name", MUTANTS)
def test_a_missing_safeguard_is_noticed(name):
    function, old, new, output = MUTANTS[name]
    with edited(function, old, new):
        find_violation(scenario, range(40), output)


def test_the_mutants_still_apply_to_the_code():
    for *edit, _ in MUTANTS.values():
        with edited(*edit):
            pass
