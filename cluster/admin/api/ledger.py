"""Messages about the ledger of `apply.file`."""

from cluster.access.ledger import ValueDigest
from cluster.admin.api.base import AdminRequest


class CheckLedger(AdminRequest[bool], frozen=True):
    """Returns whether a node of this store has applied an `apply.file`, so that RecordAppliedValues is needed."""

    route = "GET /ledger/exists"
    audience = "authenticated"


class RecordAppliedValues(AdminRequest[None], frozen=True):
    """Notes what `storectl apply` has set, so that no node applies it again from its `apply.file`.

    It decides what the nodes apply, so allow it only to those who may change all that the file declares.
    """

    route = "POST /ledger/record"
    unlogged = frozenset({"values"})
    values: list[ValueDigest]
