"""Makes new references to shared bodies, and finds the shards behind existing ones."""

from collections.abc import Iterable
from contextlib import suppress

import trio

from cluster.base.errors import ClusterError, UnavailableError
from cluster.base.supervision import run_for_each
from cluster.layout.partitions import Code
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import BodySummary
from cluster.objects.sharing.referrers import (
    add_referrer,
    body_ref,
    delete_if_unused,
    hold_open,
    remove_referrer,
)
from cluster.register.anti_entropy import FindLacking, Lacking
from cluster.register.messages import Reply
from cluster.register.records import Part, SharedBody
from cluster.register.shared import make_reference

_READS_AT_ONCE = 32
_ANSWER_SECONDS = 3.0  # without enough answers, the PUT stores its own copy, which costs only space
_INDEXING_SECONDS = 0.1  # a drive lists a new shard with its next commit (ADR 34)


def draw_reference(
    context: StoreContext, body: SharedBody, number: int, size: int, summary: BodySummary
) -> Part:
    """Returns a part with a new random id that refers to a shared body, for use as part `number` of a version.

    Nothing is written, so the reference does not keep the body yet. See `claim_body`.
    """
    data_id = context.draw_data_id()
    etag = summary.etag
    attributes = summary.attributes
    return make_reference(body, data_id, number=number, size=size, etag=etag, attributes=attributes)


async def claim_body(context: StoreContext, reference: Part, holder: RegisterRef) -> bool:
    """Keeps a shared body from being deleted, so that the register `holder` may take this new reference to it.

    Returns False, and undoes the claim, if the body is gone or has fewer shards than a new body would need (I4). Raises
    ClusterError.
    """
    registers = context.registers
    body = reference.shared
    assert body is not None
    registers.members_for(body_ref(body)).require_free_space()
    await add_referrer(registers, reference, holder)
    stored = await hold_open(registers, body)
    if stored is not None and stored.size == reference.size:
        if await _has_enough_shards(context, body, stored):
            return True
        # The body may be so new that its drives do not list its shards yet.
        await trio.sleep(_INDEXING_SECONDS)
        if await _has_enough_shards(context, body, stored):
            return True
    await abandon_reference(context, reference)
    return False


async def abandon_reference(context: StoreContext, reference: Part) -> None:
    """Gives up a reference that was never proposed. If that fails, a reference check does it later."""
    assert reference.shared is not None
    with suppress(ClusterError):
        await remove_referrer(context.registers, reference.shared, reference.data_id)
        if not context.layout().is_gc_paused:  # other referrers may have been lost
            await delete_if_unused(context.registers, reference.shared)


async def _has_enough_shards(context: StoreContext, body: SharedBody, part: Part) -> bool:
    """Returns whether as many drives report an intact shard as a PUT would need."""
    partition = context.partition_for(body.row)
    layout = context.layout()
    drives = context.drives_of(partition)
    needed = layout.count_needed(layout.partition(partition), Code(part.k, part.m))
    has_shard: dict[int, bool] = {}
    decided = trio.Event()

    def ask(position: int) -> None:
        def on_reply(reply: Reply) -> None:
            has_shard[position] = isinstance(reply, Lacking) and not reply.data
            if sum(has_shard.values()) >= needed or len(has_shard) == len(drives):
                decided.set()

        drives[position].submit(FindLacking(data=[part.data_id], epoch=layout.epoch), on_reply)

    for position in range(len(drives)):
        ask(position)
    with trio.move_on_after(_ANSWER_SECONDS):
        await decided.wait()
    return sum(has_shard.values()) >= needed


async def read_shared_parts(context: StoreContext, parts: Iterable[Part]) -> dict[SharedBody, Part]:
    """Returns, for each shared body that `parts` refer to, the part with its shards. Raises UnavailableError."""
    bodies = list(dict.fromkeys(part.shared for part in parts if part.shared is not None))
    stored: dict[SharedBody, Part] = {}

    async def read(body: SharedBody) -> None:
        version = (await context.records.read_object(body_ref(body))).state.live
        if version is None:
            raise UnavailableError("the shared data of the object is gone")
        stored[body] = version.parts[0]

    if bodies:
        await run_for_each(bodies, read, _READS_AT_ONCE)
    return stored
