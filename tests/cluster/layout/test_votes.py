"""Whatever changes are made, read quorums of an epoch meet accept quorums of the next one, and the reverse."""

from functools import cache, partial
from itertools import combinations

from hypothesis import given, settings, strategies as st

from cluster.layout.encoding import decode_layout, encode_layout
from cluster.layout.partitions import SYSTEM
from cluster.layout.validation import check_layout
from cluster.layout.votes import voters_of
from cluster.topology.changes.positions import Evidence, PositionRef, begin_replacement
from cluster.topology.changes.refusals import LayoutRefusedError
from cluster.topology.changes.system_set import (
    begin_system_change,
    cancel_system_change,
    finish_system_change,
    switch_system_set,
)
from cluster.topology.tolerance import tolerates
from tests.support.topology.layouts import activate, complete_data, drive_ref, make_layout


@cache
def quorums(drives, groups):
    """Every minimal set of drives that meets all groups."""
    smallest = []
    for size in range(len(drives) + 1):
        for chosen in map(frozenset, combinations(range(len(drives)), size)):
            bits = sum(1 << index for index in chosen)
            enough = all(group.is_met(bits) for group in groups)
            names = frozenset(drives[index] for index in chosen)
            if enough and not any(q <= names for q in smallest):
                smallest.append(names)
    return smallest


def always_meet(reader, writer, partition):
    """Whether all read quorums of one layout meet all accept quorums of the other."""
    one, other = voters_of(reader, partition), voters_of(writer, partition)
    reads = quorums(one.refs, (one.electorate.read,))
    accepts = quorums(other.refs, other.electorate.accept)
    return all(r & a for r in reads for a in accepts)


def check_intersections(before, after):
    for partition in [*(s.id for s in before.partitions), SYSTEM]:
        for one, other in ((before, before), (before, after), (after, before), (after, after)):
            assert always_meet(one, other, partition), partition


class Willing:
    """The most permissive evidence, in which every drive has adopted the epoch and has all rows."""

    def __init__(self, layout):
        everybody = [s.drive for s in layout.all_drives()]
        self.evidence = Evidence(
            epochs=dict.fromkeys(everybody, layout.epoch),
            synced=dict.fromkeys(everybody, everybody),
            floors=dict.fromkeys(everybody, 1),
        )


def attempts(layout, numbers):
    """Every possible change, by name."""
    evidence = Willing(layout).evidence
    for place in (PositionRef(s.id, p) for s in layout.partitions for p in range(layout.n)):
        for node in layout.nodes:
            new = drive_ref(node.node, next(numbers))
            yield (
                "replace",
                partial(begin_replacement, layout, place, new, accept_data_loss=True, force=True),
            )
        yield "activate", partial(activate, layout, place, evidence)
        yield "complete", partial(complete_data, layout, place)
    for size in (1, 2, 3, 5):
        yield "system", partial(begin_system_change, layout, size)
        avoid = [layout.system_drives[0].drive]
        yield "system", partial(begin_system_change, layout, size, avoid=avoid)
    yield "turn", partial(switch_system_set, layout, evidence)
    yield "settle", partial(finish_system_change, layout, evidence)
    yield "back", partial(cancel_system_change, layout)


def random_change(layout, numbers, random):
    """Returns the result of a change that is not refused, or None. All kinds that are possible are equally likely.

    A refusal must say what is wrong, and what to do.
    """
    kinds = {}
    for name, attempt in attempts(layout, numbers):
        kinds.setdefault(name, []).append(attempt)
    for kind in random.sample(list(kinds.values()), len(kinds)):
        for attempt in random.sample(kind, len(kind)):
            try:
                return attempt()
            except LayoutRefusedError as refusal:
                message = str(refusal)
                if ": " not in message:
                    raise AssertionError(message) from refusal
    return None


@settings(max_examples=150)
@given(st.data(), st.randoms(use_true_random=True))
def test_quorums_of_consecutive_epochs_always_meet(data, random):
    k, m = data.draw(st.sampled_from([(1, 0), (1, 1), (2, 1), (2, 2), (3, 2)]))
    layout = make_layout(
        3, 3, k, m, system=data.draw(st.sampled_from([s for s in (0, 1, 3) if s <= k + m]))
    )
    numbers = iter(range(100, 100_000))
    for _ in range(data.draw(st.integers(1, 15))):
        changed = random_change(layout, numbers, random)
        if changed is None:
            break
        assert changed.epoch == layout.epoch + 1
        check_layout(changed)
        assert decode_layout(encode_layout(changed)) == changed
        check_intersections(layout, changed)
        tolerates(changed)
        layout = changed


def test_dropping_the_old_system_drives_an_epoch_earlier_would_miss_writes():
    """If the system set changed in two epochs, a read quorum at e+1 could miss a write quorum at e+2."""
    layout = make_layout(3, 1, 2, 1, system=1)
    learning = begin_system_change(layout, 3)
    leading = switch_system_set(learning, Willing(learning).evidence)
    alone = finish_system_change(leading, Willing(leading).evidence)
    assert not always_meet(learning, alone, SYSTEM)
    assert always_meet(learning, leading, SYSTEM)
    assert always_meet(leading, alone, SYSTEM)
