"""Local writes are ordered after everything in a record, which keeps a bounded list of deletions."""

from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.register.mutations import DeleteVersion, PutVersion, apply_mutation, check_not_moved
from cluster.register.order import DELETIONS_KEPT, MAX_FOREIGN_ORDER, Insertion, note_deletion
from cluster.register.records import EMPTY
from tests.support.register.samples import template

WRITE = PutVersion(version=template("local"), named=True)


def replica(order):
    version = replace(template("replica"), is_replica=True)
    return PutVersion(version=version, named=True, insertion=Insertion(order=order))


def test_writes_after_a_version_from_the_future_get_ever_higher_ids():
    state = apply_mutation(replica(MAX_FOREIGN_ORDER), EMPTY, Ballot(1, 0, 1))
    orders = [MAX_FOREIGN_ORDER]
    for at in range(1, 2 * DELETIONS_KEPT):
        gone = DeleteVersion(version_id=state.head.version_id)
        state = apply_mutation(gone, state, Ballot(2 * at, 0, 1))
        state = apply_mutation(replace(WRITE, named=at % 3 > 0), state, Ballot(2 * at + 1, 0, 1))
        orders.append(state.head.order)
    assert orders == sorted(set(orders))


def test_two_clusters_that_write_over_one_version_choose_different_ids():
    state = apply_mutation(replica(MAX_FOREIGN_ORDER), EMPTY, Ballot(1, 0, 1))
    assert len({apply_mutation(WRITE, state, Ballot(2, 0, p)).head.order for p in (1, 2)}) == 2


def test_only_the_deletion_of_a_replica_is_remembered():
    for put, remembered in (WRITE, 0), (replica(b"\0" * 15 + b"\1"), 1):
        state = apply_mutation(put, EMPTY, Ballot(1, 0, 1))
        state = apply_mutation(DeleteVersion(version_id=state.head.order), state, Ballot(2, 0, 1))
        assert len(state.deleted) == remembered
        assert (check_not_moved(put, state) is not None) == remembered


def test_a_record_remembers_the_latest_deletions_and_the_highest():
    state = note_deletion(EMPTY, MAX_FOREIGN_ORDER)
    orders = [number.to_bytes(16) for number in range(100, 0, -1)]
    for order in orders:
        state = note_deletion(state, order)
    assert state.deleted == (MAX_FOREIGN_ORDER, *orders[1 - DELETIONS_KEPT :])
