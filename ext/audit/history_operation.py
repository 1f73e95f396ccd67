"""Handles the admin operation that searches the history of all nodes."""

import trio

from cluster.admin.api.history import HISTORY_PARTS, GetHistory, HistoryPage, HistoryReach
from cluster.admin.service import AdminContext, AdminOperation
from cluster.layout.names import name_of
from cluster.node.running import Node
from cluster.state.directory import HISTORY
from ext.audit.history import CheckHistory
from ext.audit.history_search import FoundHistory, HistorySearch, merge_found

_SETTLE_SECONDS = 1.0  # for the processes to write what they have queued
_POLL_SECONDS = 0.05


async def _get_history(context: AdminContext, request: GetHistory) -> HistoryPage:
    pages, unreachable = await context.ask_nodes(
        request, lambda: _search_here(context.node, request), only=request.node
    )
    found = merge_found(FoundHistory(page.records, page.next_until) for page in pages.values())
    return HistoryPage(
        records=found.records,
        next_until=found.cut,
        reach=[reach for page in pages.values() for reach in page.reach],
        unreachable=unreachable,
        problems=[problem for page in pages.values() for problem in page.problems],
    )


async def _search_here(node: Node, request: GetHistory) -> HistoryPage:
    name = name_of(node.layout, node.core.me)
    problems = [f"{name} cannot write its history: {why}" for why in await wait_settled(node)]
    search = HistorySearch(node.state_disk.state.path / HISTORY, request)
    reach = []
    for part in dict.fromkeys(request.parts or HISTORY_PARTS):
        since = None
        try:
            since = await search.search(part)
        except OSError as error:
            problems.append(f"{name} cannot read its history: {error}")
        reach.append(HistoryReach(node_name=name, part=part, since=since))
    return HistoryPage(
        records=list(dict.fromkeys(search.found.records)),  # some are in several parts
        next_until=search.found.cut,
        reach=reach,
        unreachable=[],
        problems=problems,
    )


async def wait_settled(node: Node) -> set[str]:
    """Waits until the files have what has just happened, and returns why processes cannot write them."""
    deadline = trio.current_time() + _SETTLE_SECONDS
    while True:
        states = (await node.core.ask_processes(CheckHistory())).values()
        if all(state.is_settled for state in states) or trio.current_time() > deadline:
            return {state.problem for state in states if state.problem}
        await trio.sleep(_POLL_SECONDS)


GET_HISTORY = AdminOperation(GetHistory, _get_history)
