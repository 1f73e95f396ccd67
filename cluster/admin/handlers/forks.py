"""Handles the operation that turns on the outbound work of a fork."""

from functools import partial

from cluster.admin.api import forks as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError
from cluster.layout.document import Layout
from cluster.layout.forks import turn_on


def describe_fork(layout: Layout) -> api.ForkState | None:
    """Returns the state of a fork, or None if the store is not one."""
    if not layout.ancestors:
        return None
    return api.ForkState(layout.ancestors[-1].hex(), list(layout.turned_off))


async def _promote(context: AdminContext, request: api.PromoteFork) -> api.ForkState:
    core = context.node.core
    layout = await core.agreement.refresh(core.table)
    if not set(layout.turned_off).isdisjoint(request.turn_on):  # the request may be repeated
        layout = await core.agreement.propose(core.table, partial(turn_on, kinds=request.turn_on))
    state = describe_fork(layout)
    if state is None:
        raise ConfigError("this store is not a fork, so nothing is turned off in it")
    return state


FORK_OPERATIONS = (AdminOperation(api.PromoteFork, _promote),)
