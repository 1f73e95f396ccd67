"""Finds the set of stored rows and shards, in a store to which version 1.0 may have added sets. All calls block."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from cluster.base.ids import DataId, RowKey
from cluster.engine.index.rows import IndexReads
from cluster.register.holdings import Holdings
from cluster.register.remote_bodies import ReferenceCheck

_decoder = msgspec.msgpack.Decoder(ReferenceCheck)


class BodySets(NamedTuple):
    """The set that stores the shards of a body, and the set of its register. Only version 1.0 made them differ."""

    shards: int
    home: int


def sets_of_rows(
    index: IndexReads, holdings: Holdings, rows: Sequence[RowKey]
) -> dict[RowKey, int]:
    """Returns the set of each row. On a drive with several sets, a row that is not stored is left out."""
    if not holdings.is_mixed:
        return dict.fromkeys(rows, holdings.first_set)
    return _sets_of_stored_rows(index, holdings, rows)


def _sets_of_stored_rows(
    index: IndexReads, holdings: Holdings, rows: Sequence[RowKey]
) -> dict[RowKey, int]:
    return {row: holdings.set_of(flags) for row, flags in index.flags_of(rows).items()}


def sets_of_bodies(
    index: IndexReads, holdings: Holdings, owners: Mapping[DataId, RowKey]
) -> dict[DataId, BodySets]:
    """Returns the sets of bodies, each given with its owner, according to its reference check or its owner's row.

    From feature level 2, a body that has neither is left out if the store has several sets. Even a drive with one set
    cannot know that the owner lives there, and a register must never be read in the wrong set (see `is_in_set`).
    """
    layout = holdings.layout
    is_ambiguous = holdings.record is not None and layout is not None and len(layout.by_set) > 1
    find = _sets_of_stored_rows if is_ambiguous else sets_of_rows
    homes = find(index, holdings, list(set(owners.values())))
    found = {
        data_id: BodySets(homes[row], homes[row]) for data_id, row in owners.items() if row in homes
    }
    for data_id, packed in index.own_checks(list(owners)).items():
        check = _decoder.decode(packed)
        found[data_id] = BodySets(check.set_id, check.home)
    return found
