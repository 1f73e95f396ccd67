"""The steps of a change of the code, the quorums of a resize, and what the plan of a change refuses."""

from itertools import combinations, product

import pytest
from msgspec.structs import replace

from cluster.admin.code_plan import plan_code
from cluster.admin.layout_plan import plan_layout
from cluster.base.errors import ConfigError
from cluster.drives.drive import DriveState
from cluster.layout.encoding import decode_layout, encode_layout
from cluster.layout.partitions import Code
from cluster.layout.votes import voters_of
from cluster.topology.changes import code, resize
from cluster.topology.changes.positions import PositionRef, change_positions, next_epoch
from cluster.topology.changes.refusals import NotSyncedError, WrongStepError
from cluster.topology.tolerance import tolerates
from tests.cluster.topology.coded_stores import store
from tests.support.topology.inventories import TB, inventory
from tests.support.topology.layouts import drive_ref


def with_partition(layout, partition):
    return next_epoch(layout, partitions=(partition,))


def resized(layout, count):
    """Yields the layouts of a resize of the only partition."""
    (partition,), epoch = layout.partitions, layout.epoch + 1
    free = [one.ref for one in layout.drives if one.ref not in layout.holders]
    if (added := count - len(partition.positions)) > 0:
        yield (layout := with_partition(layout, resize.widened(partition, free[:added], epoch)))
    else:
        yield (layout := with_partition(layout, resize.narrowed(partition, count, epoch)))
    everyone = [one.drive for one in layout.drives]
    for number in resize.list_receivers(layout.partitions[0]):
        with pytest.raises(NotSyncedError):
            resize.reading_new(layout.partitions[0], layout.epoch + 1)
        target = PositionRef(0, number)
        copied = resize.copied(layout, target, epoch, everyone)
        yield (layout := change_positions(layout, {target: lambda *_, one=copied: one}))
    yield (
        layout := with_partition(layout, resize.reading_new(layout.partitions[0], layout.epoch + 1))
    )
    with pytest.raises(WrongStepError):
        resize.finish_resizes(layout, layout.epoch, {})
    yield resize.finish_resizes(layout, layout.epoch, dict.fromkeys(everyone, 5))


def quorums(layout, groups):
    voters = voters_of(layout, 0)
    for size in range(len(voters.refs) + 1):
        for refs in combinations(voters.refs, size):
            bits = voters.bitmap([ref.drive for ref in refs])
            if all(
                (bits & one.members).bit_count() >= one.needed for one in groups(voters.electorate)
            ):
                yield set(refs)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        pair
        for pair in product([(1, 0), (1, 1), (2, 1), (2, 2), (4, 2)], repeat=2)
        if pair[0] != pair[1]
    ],
)
def test_the_reads_of_each_epoch_of_a_resize_meet_the_writes_of_its_neighbours(old, new):
    begun = code.begin_code_change(store(3, 2, *old), Code(*new))
    if sum(new) < sum(old):
        begun = code.begin_recoding(begun)
    before, *during, after = [begun, *resized(begun, sum(new))]
    assert (len(after.partitions[0].positions), after.floor_ms) == (sum(new), 5)
    for reader, writer in [*product([before, *during, after], during), (during[0], before)]:
        assert decode_layout(encode_layout(writer)) == writer
        writes = list(quorums(writer, lambda electorate: electorate.accept))
        for read in quorums(reader, lambda electorate: [electorate.read]):
            assert all(read & write for write in writes)


def reports(layout, *, is_recoded=True):
    return dict.fromkeys(code.list_witnesses(layout), is_recoded)


def admitted(*layouts, body):
    return [one.admits(one.partitions[0], Code(*body)) for one in layouts]


def test_a_wider_code_is_used_when_the_positions_exist_and_counts_when_all_is_recoded():
    begun = code.begin_code_change(store(3, 1, 1, 0), Code(2, 1))
    *during, wide = resized(begun, 3)
    for layout in (begun, *during):
        with pytest.raises(WrongStepError):
            code.begin_recoding(layout)
    recoding = code.begin_recoding(wide)
    assert (recoding.code, tolerates(recoding).read_drives) == (Code(2, 1), 0)
    _, *others = reports(recoding).items()
    for incomplete in (dict(others), reports(recoding, is_recoded=False)):
        with pytest.raises(WrongStepError):
            code.follow_reports(recoding, incomplete)
    verifying = code.follow_reports(recoding, reports(recoding))
    ended = code.follow_reports(verifying, reports(verifying))
    assert ended.code_change is None
    assert admitted(recoding, verifying, ended, body=(1, 0)) == [True, False, False]
    assert admitted(ended, body=(1, 2)) == [True]  # of an outage


def test_a_narrower_code_needs_a_second_report_before_positions_are_removed():
    recoding = code.begin_recoding(code.begin_code_change(store(3, 2, 4, 2), Code(2, 1)))
    verifying = code.follow_reports(recoding, reports(recoding))
    assert admitted(recoding, verifying, body=(4, 2)) == [True, False]
    again = code.follow_reports(verifying, reports(verifying, is_recoded=False))
    assert again.code_change == recoding.code_change
    narrowing = code.follow_reports(verifying, reports(verifying))
    with pytest.raises(WrongStepError):
        code.end_narrowing(narrowing)
    *_, narrow = resized(narrowing, 3)
    assert code.end_narrowing(narrow).code_change is None


def test_a_change_that_replaces_another_remembers_all_codes_that_bodies_may_have():
    first = code.begin_recoding(code.begin_code_change(store(3, 2, 4, 2), Code(2, 1)))
    with pytest.raises(WrongStepError, match="is changing to"):
        code.begin_code_change(first, Code(2, 1))
    second = code.begin_recoding(code.begin_code_change(first, Code(3, 3)))
    assert set(second.stored_codes(second.partitions[0])) == {Code(4, 2), Code(2, 1), Code(3, 3)}


@pytest.mark.parametrize(
    ("layout", "used", "target", "words"),
    [
        (store(3, 1, 2, 1), 0.1, (4, 2), "needs 3 more drives"),
        (store(3, 2, 4, 2), 0.9, (3, 3), r"To hold its data, the store needs \d+\.\d \w+ more"),
        (store(3, 2, 4, 2), 0.6, (2, 1), "only 3 of the drives"),
        (
            store(3, 2, 4, 2),
            0.1,
            (5, 1),
            "survive the loss of a machine, the store needs 3 more machines",
        ),
        (store(3, 2, 4, 2), 0.1, (6, 0), "no parity"),
        (store(3, 2, 4, 2), 0.1, (1, 1), "Writes would fail"),
    ],
)
def test_a_refused_code_reports_what_is_lacking(layout, used, target, words):
    found = inventory(layout, used=used)
    for one in found.reports.values():
        one.sizes[0] = round(layout.k * used * TB)
    with pytest.raises(ConfigError, match=words) as refusal:
        plan_code(found, Code(*target), force=False)
    if "--force" in str(refusal.value):
        assert plan_code(found, Code(*target), force=True).after.tolerates_machines == 0
    else:
        with pytest.raises(ConfigError, match=words):
            plan_code(found, Code(*target), force=True)


def test_the_plan_of_a_narrower_code_shows_the_space_needed_during_the_change():
    plan = plan_code(inventory(store(3, 2, 4, 2), used=0.1), Code(2, 1), force=False)
    outlooks = plan.before, plan.on_the_way, plan.after
    assert [round(one.usable_bytes / TB) for one in outlooks] == [4, 2, 4]
    assert [one.tolerates_drives for one in outlooks] == [2, 1, 1]


def test_a_full_drive_must_get_space_first_but_going_back_is_never_refused_for_space():
    def with_full_drives(layout):
        found = inventory(layout, used=0.97)
        for ref in layout.holders:
            found.statuses[ref.drive] = replace(
                found.statuses[ref.drive], state=DriveState.READONLY
            )
        return found

    layout = store(3, 2, 2, 1)
    with pytest.raises(ConfigError, match=r"A drive is full.*layout apply"):
        plan_code(with_full_drives(layout), Code(4, 2), force=False)
    begun = code.begin_code_change(layout, Code(4, 2))
    for changing in (begun, code.begin_recoding([*resized(begun, 6)][-1])):
        plan = plan_code(with_full_drives(changing), Code(2, 1), force=False)
        assert (plan.code_before, plan.before.tolerates_drives) == ("2+1", 1)


@pytest.mark.parametrize(("nodes", "drives", "domain"), [(3, 2, "machine"), (6, 1, "zone")])
def test_a_narrower_code_needs_force_if_losing_a_domain_during_the_change_is_fatal(
    nodes, drives, domain
):
    layout = store(nodes, drives, 4, 2)
    (partition,) = layout.partitions
    in_pairs = tuple(sorted(partition.positions, key=lambda one: one.node))
    layout = with_partition(layout, replace(partition, positions=in_pairs))
    if domain == "zone":
        zoned = (replace(one, zone=f"rack{(one.node + 1) // 2}") for one in layout.nodes)
        layout = replace(layout, nodes=tuple(zoned))
    found = inventory(layout, used=0.1)
    with pytest.raises(ConfigError, match=f"not survive the loss of a {domain}.*--force"):
        plan_code(found, Code(2, 1), force=False)
    assert plan_code(found, Code(2, 1), force=True).after.tolerates_machines == 1


def test_parity_is_not_added_while_objects_are_only_in_the_files_of_minio():
    def importing(layout):
        return inventory(replace(layout, import_stage="data"), used=0.1)

    with pytest.raises(ConfigError, match="remove-minio-files"):
        plan_code(importing(store(1, 3, 1, 0)), Code(2, 1), force=True)
    layout = store(1, 6, 4, 2)
    plan_code(importing(layout), Code(5, 1), force=True)
    narrowed = code.begin_recoding(code.begin_code_change(layout, Code(5, 1)))
    plan_code(importing(narrowed), Code(4, 2), force=True)


def test_a_change_that_cannot_end_without_a_failed_drive_is_refused_unless_it_goes_back():
    def degraded(layout):
        return inventory(layout, used=0.1, without=drive_ref(1, 0))

    layout = store(1, 6, 4, 2)
    with pytest.raises(ConfigError, match=r"needs 6 drives in service.*has 5.*drive replace"):
        plan_code(degraded(layout), Code(3, 2), force=True)
    plan_code(degraded(store(1, 7, 4, 2)), Code(3, 2), force=False)
    plan_code(degraded(code.begin_code_change(layout, Code(3, 2))), Code(4, 2), force=False)


@pytest.mark.parametrize(
    ("layout", "target"),
    [
        (store(3, 2, 2, 1), Code(3, 0)),
        (store(3, 2, 2, 1), Code(1, 1)),
        (store(3, 2, 2, 1), Code(3, 1)),
        (store(4, 2, 4, 2), Code(5, 1)),
    ],
)
def test_a_code_that_needs_a_node_that_is_down_is_refused_even_with_force(layout, target):
    found = inventory(layout, used=0.1)
    plan_code(found, target, force=True)
    for number in (0, 1):
        del found.statuses[drive_ref(1, number).drive]
    with pytest.raises(ConfigError, match=r"would fail without .* out of service.*Bring"):
        plan_code(found, target, force=True)


def test_going_back_to_a_code_that_needs_a_failed_drive_gets_a_warning():
    changing = code.begin_code_change(store(1, 3, 3, 0), Code(2, 1))
    found = inventory(code.begin_recoding(changing), used=0.1, without=drive_ref(1, 0))
    (warning,) = plan_code(found, Code(3, 0), force=True).warnings
    assert "would fail without" in warning


def test_a_plan_does_not_count_on_a_drive_that_is_out_of_service():
    failed = drive_ref(1, 0)
    found = inventory(store(1, 7, 4, 2), used=0.1, without=failed)
    plan = plan_layout(found, (), {failed.drive})
    assert (plan.before.tolerates_drives, plan.after.tolerates_drives) == (1, 2)
    change = plan_code(found, Code(3, 2), force=False)
    assert (change.before.tolerates_drives, change.after.tolerates_drives) == (1, 2)
