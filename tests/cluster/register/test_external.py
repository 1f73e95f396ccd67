"""An import applies only to a register that was never written, and a move only to a version that is still external."""

import pytest
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.register.external import AdoptData, ImportVersions
from cluster.register.mutations import PutVersion, Unchanged, apply_mutation, check_not_moved
from cluster.register.order import Insertion
from cluster.register.records import EMPTY, Applied, BodyRef, External, KeyState, Version
from cluster.register.tiering import LocalData

EARLIER, NOW, LATE = Ballot(1, 0, 1), Ballot(10, 0, 1), Ballot(21, 0, 1)
EXTERNAL = Version(None, False, EARLIER, 0, 3, "etag", b"", 0, external=External())
BODY = BodyRef(bytes(16), 3, bytes(16))
MOVED = replace(EXTERNAL, external=None, body=BODY)
IMPORT = ImportVersions(versions=(EXTERNAL,), until_ms=20)
ADOPT = AdoptData(version_ballot=EARLIER, local=LocalData(BODY), until_ms=20)
TOMBSTONE = KeyState(ring=(Applied(bytes(16), EARLIER, ()),))


@pytest.mark.parametrize(
    ("mutation", "base", "ballot", "expected"),
    [
        (IMPORT, EMPTY, NOW, KeyState((EXTERNAL,))),
        (IMPORT, EMPTY, LATE, Unchanged()),
        (IMPORT, TOMBSTONE, NOW, Unchanged()),
        (ADOPT, KeyState((EXTERNAL,)), NOW, KeyState((MOVED,))),
        (ADOPT, KeyState((EXTERNAL,)), LATE, Unchanged()),
        (ADOPT, KeyState((MOVED,)), NOW, Unchanged()),
        (ADOPT, TOMBSTONE, NOW, Unchanged()),
    ],
)
def test_the_mutations_apply_once_and_in_time(mutation, base, ballot, expected):
    assert apply_mutation(mutation, base, ballot) == expected


def test_an_insertion_never_takes_the_place_of_a_gap():
    gap = replace(EXTERNAL, external=External(gap="It is compressed."))
    with_its_order = PutVersion(version=MOVED, insertion=Insertion(order=gap.order, is_null=True))
    assert check_not_moved(with_its_order, KeyState((gap,))) is not None
    appended = PutVersion(version=MOVED, insertion=Insertion(order=b"", is_null=True))
    assert check_not_moved(appended, KeyState((gap,))) is None
    added, kept = apply_mutation(appended, KeyState((gap,)), NOW).versions
    assert (added.version_id, kept) == (NOW.pack(), gap)
