"""Layout changes that give the store another erasure code (ADR 74).

A change takes up to four steps. Another change may replace it in any of them, and begins again with the first.

    step       new bodies get  what happens                                      it ends when
    widening   the old code    partitions get the positions that the code needs  all have them
    recoding   the new code    stored bodies are recoded                         no drive knows of another code
    verifying  the new code    drives refuse states with a former code           they confirm that they hold none
    narrowing  the new code    partitions drop the positions beyond the code     all have done so

The reports that end the recoding are not final, because a slow upload or an undecided state may reach a drive after its
report. Once the drives refuse these, a second report is (I33). The last step is needed only if a partition has more
positions than the new code has shards.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.layout.document import Layout
from cluster.layout.partitions import Code, CodeChange
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import WrongStepError


def begin_code_change(layout: Layout, target: Code) -> Layout:
    """Returns the next layout, in which the store is on its way to this code.

    Raises:
        WrongStepError: The store has this code, or is changing to it already.
    """
    change = layout.code_change
    if layout.target_code == target:
        verb = "has" if change is None else "is changing to"
        raise WrongStepError(f"the store {verb} the code {target} already: there is nothing to do")
    earlier = () if change is None else change.former
    former = dict.fromkeys((layout.code, *earlier))
    return next_epoch(layout, code_change=CodeChange(target, tuple(former)))


def check_requested_code(layout: Layout, requested: str) -> None:
    """Raises ConfigError if a node is started with the wish for a code that the store has never had.

    Once the code has been changed, the setting of the first start may stay in the configuration, and has no effect.
    """
    code = str(layout.code)
    if requested not in {"", code} and layout.code_since == 1 and layout.code_change is None:
        raise ConfigError(
            f"this store has the code {code}, not {requested}: omit --erasure, and change the code with "
            f"`storectl layout code {requested}`"
        )


def begin_recoding(layout: Layout) -> Layout:
    """Returns the next layout, in which new bodies get the new code. Raises WrongStepError if that is too early."""
    change = _require_step(layout, "widening")
    target = change.target
    if any(
        partition.resize is not None or partition.width < target.n
        for partition in layout.partitions
    ):
        raise WrongStepError(f"not all data is spread over {target.n} drives yet")
    former = tuple(code for code in change.former if code != target)
    return next_epoch(
        layout,
        k=target.k,
        m=target.m,
        code_change=CodeChange(target, former, "recoding"),
        code_since=layout.epoch + 1,
    )


def list_witnesses(layout: Layout) -> set[DriveId]:
    """Returns the drives whose states may still be chosen, and which must therefore all report."""
    refs = (
        ref for position in layout.distinct_positions for ref in (position.ref, position.partner)
    )
    return {ref.drive for ref in refs if ref is not None}


def follow_reports(layout: Layout, is_recoded: Mapping[DriveId, bool]) -> Layout:
    """Returns the next layout in the steps "recoding" and "verifying". Raises WrongStepError if it stays as it is.

    `is_recoded` says of each drive that has reported in this very epoch whether all its states have the new code.
    """
    change = _require_step(layout, "recoding", "verifying")
    reports = [is_recoded.get(drive) for drive in list_witnesses(layout)]
    if change.step == "verifying" and False in reports:
        # Its state could be neither read nor recoded while the other drives refuse it.
        return next_epoch(layout, code_change=replace(change, step="recoding"))
    if not all(reports):
        raise WrongStepError("some drives have yet to report that all bodies are recoded")
    if change.step == "recoding":
        return next_epoch(layout, code_change=replace(change, step="verifying"))
    if not has_extra_positions(layout):
        return next_epoch(layout, code_change=None)
    return next_epoch(layout, code_change=CodeChange(change.target, (), "narrowing"))


def end_narrowing(layout: Layout) -> Layout:
    """Returns the next layout, in which the change is over. Raises WrongStepError if that is too early."""
    _require_step(layout, "narrowing")
    if has_extra_positions(layout):
        raise WrongStepError("some data is still spread over more drives than the code needs")
    return next_epoch(layout, code_change=None)


def has_extra_positions(layout: Layout) -> bool:
    """Returns whether a partition has more positions than the code that the store is changing to has shards."""
    n = layout.target_code.n
    return any(len(partition.positions) > n for partition in layout.representatives)


def _require_step(layout: Layout, *steps: str) -> CodeChange:
    if layout.code_change is None or layout.code_change.step not in steps:
        raise WrongStepError("the change of the code has gone on meanwhile")
    return layout.code_change
