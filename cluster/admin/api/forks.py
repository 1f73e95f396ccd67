"""Messages about a store that `storectl cluster fork` has made from a copy of another one."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse
from cluster.layout.document import Outbound


class ForkState(AdminResponse, frozen=True):
    """The origin of a fork, and what it refrains from doing."""

    parent: str  # the id of the cluster whose drives were copied
    turned_off: list[Outbound]


class PromoteFork(AdminRequest[ForkState], frozen=True):
    """Turns outbound work on in a fork that takes the place of its parent. This cannot be undone."""

    route = "POST /cluster/promote"
    turn_on: Annotated[tuple[Outbound, ...], msgspec.Meta(min_length=1)]
