"""Handles the admin operations that collect the feed and the activity from all processes of all nodes."""

import re

from msgspec.structs import replace

from cli.serve.records.activity import CountActivity, merge_shares
from cli.serve.records.feed import FindRecords, FoundRecords, keep_newest
from cluster.admin.api import feed as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError
from cluster.layout.names import name_of

_POSITION = re.compile(
    r"([0-9]{1,20})-([0-9]{1,16})"
)  # a node's id, and a time of its steady clock


async def _read_feed(context: AdminContext, request: api.GetFeed) -> api.FeedPage:
    core, positions = context.node.core, _parse_cursor(request.cursor)

    async def read_here() -> api.FeedPage:
        until_ms = core.runtime.steady_ms() - 1  # the current millisecond may still get records
        after_ms = positions.get(core.me, 0)
        if after_ms > until_ms:  # the node has restarted with an earlier clock
            after_ms = 0
        answers = await core.ask_processes(FindRecords(request, after_ms, until_ms))
        found, name = keep_newest(answers.values(), request.limit), name_of(core.layout, core.me)
        return api.FeedPage(
            records=[replace(record, node_name=name) for record in found.records],
            cursor=f"{core.me}-{until_ms}",
            skipped=found.skipped if after_ms else 0,
            unreachable=[],
        )

    pages, unreachable = await context.ask_nodes(request, read_here, only=request.node)
    for page in pages.values():
        positions |= _parse_cursor(page.cursor)
    found = keep_newest(
        (FoundRecords(page.records, page.skipped) for page in pages.values()), request.limit
    )
    nodes = [core.me] if context.caller.via else [entry.node for entry in core.layout.nodes]
    return api.FeedPage(
        records=found.records,
        cursor=".".join(f"{node}-{positions[node]}" for node in nodes if node in positions),
        skipped=found.skipped if request.cursor else 0,
        unreachable=unreachable,
    )


def _parse_cursor(cursor: str) -> dict[int, int]:
    """Returns the position of each node. Raises ConfigError."""
    positions = {}
    for part in cursor.split(".") if cursor else ():
        found = _POSITION.fullmatch(part)
        if found is None:
            raise ConfigError("the cursor is invalid: pass that of the previous response, or none")
        positions[int(found[1])] = int(found[2])
    return positions


async def _get_activity(context: AdminContext, request: api.GetActivity) -> api.Activity:
    core = context.node.core

    async def count_here() -> api.Activity:
        answers = (await core.ask_processes(CountActivity(core.runtime.steady_ms()))).values()
        return api.Activity(
            clients=merge_shares(answer.clients for answer in answers),
            buckets=merge_shares(answer.buckets for answer in answers),
            unreachable=[],
        )

    # A client may be among the busiest of the cluster without being among those of any node.
    answers, unreachable = await context.ask_nodes(replace(request, limit=1000), count_here)
    return api.Activity(
        clients=merge_shares(answer.clients for answer in answers.values())[: request.limit],
        buckets=merge_shares(answer.buckets for answer in answers.values())[: request.limit],
        unreachable=unreachable,
    )


FEED_OPERATIONS = (
    AdminOperation(api.GetFeed, _read_feed),
    AdminOperation(api.GetActivity, _get_activity),
)
