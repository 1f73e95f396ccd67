"""Handles the operation that turns on the outbound work of a fork, or of a store that may be a copy."""

from functools import partial

from cluster.admin.api import forks as api
from cluster.admin.service import AdminContext, AdminOperation
from cluster.base.errors import ConfigError
from cluster.layout.document import Layout
from cluster.layout.forks import turn_on
from cluster.layout.outbound import OUTBOUND_WORK


def describe_fork(layout: Layout) -> api.ForkState | None:
    """Returns the state of a fork, or None if the store is not one."""
    if not layout.ancestors:
        return None
    return api.ForkState(layout.ancestors[-1].hex(), list(layout.turned_off))


async def _promote(context: AdminContext, request: api.PromoteStore) -> api.Promotion:
    """Turns on the requested kinds of outbound work, and returns those that remain off. Raises ConfigError."""
    core = context.node.core
    layout = await core.agreement.refresh(core.registers)
    if core.outbound.sign_of_copy:
        # Lifting the suspicion starts every kind of work that no fork has turned off, so the request must name them.
        if {*request.turn_on, *layout.turned_off} != OUTBOUND_WORK.keys():
            raise ConfigError(
                "a store that may be a copy can only be promoted as a whole: give --all, or fork it first"
            )
        await context.node.suspicion.lift()
    elif not layout.ancestors:
        raise ConfigError("this store is not a fork, and nothing is turned off in it")
    if not set(layout.turned_off).isdisjoint(request.turn_on):  # the request may be repeated
        layout = await core.agreement.propose(
            core.registers, partial(turn_on, kinds=request.turn_on)
        )
    return api.Promotion(list(layout.turned_off))


FORK_OPERATIONS = (AdminOperation(api.PromoteStore, _promote),)
