"""Divides what the S3 requests of a process share, apart from the memory for object data.

docs/design/shared-resources.md states the resulting guarantees. FairBudget decides how much of each limit one requester
can have, which is three quarters for one bucket's listings or for one key.
"""

from collections import defaultdict

import trio

from cluster.base.capacity import memory_share, working_memory_bytes
from cluster.base.errors import OverloadedError
from cluster.base.fair_budget import FairBudget, fixed_budget, holding
from cluster.base.path_sizes import SMALL_WORK
from cluster.base.requesters import Requester, current_requester

# Each of these involves many rows or all drives, and has received its body before it runs.
COSTLY_OPERATIONS = frozenset(
    {
        "CreateBucket",
        "DeleteBucket",
        "ListBuckets",
        "ListMultipartUploads",
        "ListObjects",
        "ListObjectsV2",
        "ListObjectVersions",
        "ListParts",
    }
)
MAX_COSTLY_OPERATIONS = 8  # a drive runs one scan at a time, so more would only wait in its queue
MAX_DELETIONS = 384  # far below the 4,096 reads that a drive lets wait
MAX_COMPLETIONS = 64
MAX_DOCUMENT_MEMORY = 32 << 20
_LEAST_DOCUMENT_MEMORY = 6 << 20  # so that the share of one key holds the largest document
_FULL_BATCH_BYTES = 2 << 30  # the least memory with which encryption uses its larger batch
# The working memory for each encrypted upload in progress. Its batch takes an eighth or a quarter of that.
_ENCRYPTED_UPLOAD_BYTES = 1 << 20
LARGE_COPIES = 4
SMALL_COPIES = 16
_LEAST_SMALL_COPIES = 4
COPIES_PER_TIER = 16

_TURNS = trio.lowlevel.RunVar[FairBudget | None]("turns in the event loop", default=None)


class Shares:
    """The limits on the operations that cost much more than the size of their requests suggests.

    A copy holds one of the store's buffers for reading while it waits for another to write into. The limits on
    concurrent copies prevent the deadlock in which copies hold all buffers and each waits for one more. Copies
    from a tier read into no such buffer, and have their own limit, so that a tier that hangs delays no other copy.
    """

    def __init__(self, memory_bytes: int = _FULL_BATCH_BYTES) -> None:
        """The limits follow the `memory_bytes` that the process may use, most of them only up to 512 MiB."""
        share = memory_share(memory_bytes)
        self.costly_operations = fixed_budget(max(1, int(MAX_COSTLY_OPERATIONS * share)))
        self.deletions = fixed_budget(MAX_DELETIONS)  # the keys on which DeleteObjects is working
        self.completions = fixed_budget(MAX_COMPLETIONS)
        document_bytes = max(_LEAST_DOCUMENT_MEMORY, int(MAX_DOCUMENT_MEMORY * share))
        self.documents = fixed_budget(document_bytes)  # see DocumentMemory
        # Parsing holds the GIL, so a second thread would gain nothing and would be taken away from erasure coding.
        self.long_parses = fixed_budget(1)
        self.large_copies = fixed_budget(max(1, int(LARGE_COPIES * share)))
        self.small_copies = fixed_budget(max(_LEAST_SMALL_COPIES, int(SMALL_COPIES * share)))
        # How many segments an upload collects before a thread encrypts them.
        self.batch_segments = 4 if memory_bytes >= _FULL_BATCH_BYTES else 2
        working_bytes = working_memory_bytes(memory_bytes)
        self.encrypted_uploads = fixed_budget(working_bytes // _ENCRYPTED_UPLOAD_BYTES)
        self.tier_copies = defaultdict[str, FairBudget](lambda: fixed_budget(COPIES_PER_TIER))


class DocumentMemory:
    """The memory that one request holds for an XML or JSON document, until its response has been sent.

    A client can delay the end of its request, and the reading of the response, for minutes. Documents of up to 64 KiB
    are bounded by the number of connections, and are not charged.
    """

    _requester: Requester | None = None
    _size = 0

    def __init__(self, budget: FairBudget) -> None:
        self._budget = budget

    def grow_to(self, size: int) -> None:
        """Charges the current requester for a document of `size` bytes. Raises OverloadedError instead of waiting."""
        if size <= max(SMALL_WORK, self._size):
            return
        self._requester = self._requester or current_requester()
        if not self._budget.try_acquire(self._requester, size - self._size):
            raise OverloadedError("too many large documents are being transferred")
        self._size = size

    def release(self) -> None:
        """Ends the charge."""
        if self._requester is not None and self._size:
            self._budget.release(self._requester, self._size)
            self._size = 0


async def wait_for_turn() -> None:
    """Lets other tasks run before the caller computes for a millisecond or more.

    After a plain checkpoint, every waiting task would compute in the same iteration of the event loop, so a client with
    a hundred connections would make each iteration a hundred times as long. Here, only one task continues in an
    iteration, and requesters take turns.
    """
    turns = _TURNS.get()
    if turns is None:
        turns = fixed_budget(1)
        _TURNS.set(turns)
    async with holding(turns):
        await trio.lowlevel.checkpoint()
