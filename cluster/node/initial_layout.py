"""Finds the layout with which a node starts, and then compares it with the layout register."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from cluster.base.errors import ConfigError, UnavailableError
from cluster.base.version import __version__
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.drive_lifecycle.start_plan import Plan
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.notes import LAYOUT_NOTE, read_note
from cluster.erasure.codec import CODEC
from cluster.erasure.profile import parse_profile
from cluster.layout.document import Layout
from cluster.layout.forks import inherit_layout
from cluster.layout.levels import SUPPORTED_LEVEL, check_upgraded
from cluster.layout.members import NodeEntry as LayoutNode
from cluster.layout.names import name_of
from cluster.node.core import Core
from cluster.node.join.admission import Admission
from cluster.standing.rule import choose_layout
from cluster.state.config import Config
from cluster.topology import agreement
from cluster.topology.changes.code import check_requested_code
from cluster.topology.formation import first_layout


def find_layout(
    plan: Plan,
    slots: DriveSlots,
    admission: Admission | None,
    config: Config,
    *,
    has_seeds: bool = False,
) -> Layout:
    """Returns the layout that the drives supply, or else that of the cluster being joined, or else a new one.

    Raises ConfigError if there is none and a new one cannot be made, if `config` asks for another code, or if
    its feature level is too low.
    """
    copies = [drive.layout for drive in slots.drives if drive.layout is not None]
    believed, others = agreement.read_copies(copies)
    if not believed and not others:
        believed = read_noted_layouts(slots.find_without_index())
    if newest := choose_layout(believed, others):
        slots.witnesses.provisional = None if believed else newest
        check_upgraded(newest.feature_level)
        check_requested_code(newest, config.erasure)
        return inherit_layout(newest, plan.cluster, plan.ancestors)
    if admission is not None:
        return admission.layout
    if not plan.forming:
        raise ConfigError(
            "cannot start, because none of the drives that are open holds the cluster's layout: mount the other drives "
            "of this node, or run `storectl drive readmit --all` to see why they are out"
        )
    if has_seeds:  # a new layout would be that of a second store
        raise ConfigError(
            "this node has lost its state directory during its first start, and its drives hold nothing yet: empty "
            "them and the state directory, and start it again"
        )
    entry = LayoutNode(
        node=plan.node,
        address="",
        name=config.node_name,
        version=__version__,
        supported_level=SUPPORTED_LEVEL,
    )
    drives = [slot.member.drive for slot in plan.slots]
    return first_layout(plan.cluster, {entry: drives}, parse_profile(plan.code))


def read_noted_layouts(roots: Sequence[Path]) -> list[Layout]:
    """Returns the layouts that drives without their external indexes have noted. Blocking."""
    notes = call_for_directories(partial(read_note, name=LAYOUT_NOTE), roots)
    return list(filter(None, map(agreement.read_copy, notes.values())))


async def agree_on_layout(core: Core, plan: Plan, *, is_first: bool) -> None:
    """Reads the layout register. At the first start of a cluster, the node that `is_first` in it writes it.

    Raises ConfigError if the layout is missing or names another codec, and UnavailableError without a quorum, or while
    the first node has not written it.
    """
    registers = core.registers
    if await registers.read_document(agreement.LAYOUT_DOCUMENT) is None:
        if not plan.forming:
            raise ConfigError(
                "these drives were in use, but have no layout: were they rolled back? Restore them."
            )
        if not is_first:
            first = name_of(core.layout, core.layout.nodes[0].node)
            raise UnavailableError(
                f"the cluster is still being formed: node {first} has to finish its first start"
            )
        if await registers.create_document(agreement.LAYOUT_DOCUMENT, core.agreement.encoded):
            return
    agreed = await core.agreement.refresh(registers)
    if agreed.codec != CODEC:
        raise ConfigError(
            f"the cluster uses the erasure codec {agreed.codec}, but this program uses {CODEC}"
        )
