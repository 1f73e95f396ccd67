"""The system document with the schedule for all buckets, and with what the status says about snapshots."""

import msgspec

from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient
from cluster.objects.model import Schedule


class SnapshotSurvey(msgspec.Struct, frozen=True, array_like=True):
    """What the last pass over all buckets has found."""

    snapshots: int = 0
    buckets: int = 0  # that have these
    kept_bytes: int = 0  # see Counts
    unprotected: int = 0  # buckets whose schedule cannot take a snapshot
    problem: str = ""  # why, for the first of them


class SnapshotOverview(msgspec.Struct, frozen=True, array_like=True):
    """The system document `snapshots`."""

    schedule: Schedule = Schedule()  # of the buckets that have none of their own
    survey: SnapshotSurvey = SnapshotSurvey()


_decoder = msgspec.msgpack.Decoder(SnapshotOverview)


def overview_document(registers: RegisterClient) -> Document[SnapshotOverview]:
    """Returns the document, which may be written from feature level 5 on."""
    return Document(registers, b"snapshots", _decoder, SnapshotOverview())
