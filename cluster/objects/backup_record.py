"""The system document in which a store records the runs of its backup, or those that it holds as one (ADR 121)."""

from collections.abc import Mapping

import msgspec

from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient


class RunTimes(msgspec.Struct, frozen=True, array_like=True):
    """When the first run began, and when the last complete one ended, by the clock of this store. 0 means never."""

    first_ms: int = 0
    complete_ms: int = 0


class BackupRecord(msgspec.Struct, frozen=True, array_like=True):
    """The system document `backup`. Other stores are named by their cluster ids, in hexadecimal."""

    as_source: RunTimes = RunTimes()
    served: Mapping[str, int] = {}  # the last run that has begun to copy this store, by backup
    as_backup: RunTimes = RunTimes()
    begun: int = 0  # the number of the last run into this store
    noted: int = 0  # the last of these that its source has recorded in `served`
    restoring: str = ""  # the backup from which this whole store is being restored
    has_identities: bool = False  # that restore has copied them
    is_running: bool = False  # the run `begun` has not said that it has ended


_decoder = msgspec.msgpack.Decoder(BackupRecord)


def backup_document(registers: RegisterClient) -> Document[BackupRecord]:
    """Returns the document, which may be written from feature level 5 on."""
    return Document(registers, b"backup", _decoder, BackupRecord())
