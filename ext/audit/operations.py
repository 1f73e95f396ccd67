"""Handles the admin operations that collect the feed and the activity from all processes of all nodes."""

from msgspec.structs import replace

from cluster.admin.api import feed as api
from cluster.admin.cursors import format_cursor, parse_cursor
from cluster.admin.service import AdminContext, AdminOperation
from cluster.layout.names import name_of
from ext.audit.activity import CountActivity, merge_shares
from ext.audit.feed import FindRecords, FoundRecords, keep_newest


async def _read_feed(context: AdminContext, request: api.GetFeed) -> api.FeedPage:
    core = context.node.core
    positions = parse_cursor(request.cursor)

    async def read_here() -> api.FeedPage:
        until_ms = core.runtime.steady_ms() - 1  # the current millisecond may still get records
        after_ms = positions.get(core.me, 0)
        if after_ms > until_ms:  # the node has restarted with an earlier clock
            after_ms = 0
        answers = await core.ask_processes(FindRecords(request, after_ms, until_ms))
        newest = keep_newest(answers.values(), request.limit)
        name = name_of(core.layout, core.me)
        return api.FeedPage(
            records=[replace(record, node_name=name) for record in newest.records],
            cursor=format_cursor(context, {core.me: until_ms}),
            skipped=newest.skipped if after_ms else 0,
            unreachable=[],
        )

    pages, unreachable = await context.ask_nodes(request, read_here, only=request.node)
    for page in pages.values():
        positions |= parse_cursor(page.cursor)
    newest = keep_newest(
        (FoundRecords(page.records, page.skipped) for page in pages.values()), request.limit
    )
    return api.FeedPage(
        records=newest.records,
        cursor=format_cursor(context, positions),
        skipped=newest.skipped if request.cursor else 0,
        unreachable=unreachable,
    )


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
