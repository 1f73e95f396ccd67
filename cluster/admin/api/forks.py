"""Messages about a store that began as a copy of another one, or may have."""

from typing import Annotated

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse
from cluster.layout.outbound import Outbound


class ForkState(AdminResponse, frozen=True):
    """The origin of a fork, and what it refrains from doing."""

    parent: str  # the id of the cluster whose drives were copied
    turned_off: list[Outbound]


class Promotion(AdminResponse, frozen=True):
    """The outbound work that is still off after a promotion."""

    turned_off: list[Outbound]


class PromoteStore(AdminRequest[Promotion], frozen=True):
    """Turns outbound work on in a fork, or in a store whose drives were copied or moved. This cannot be undone."""

    route = "POST /cluster/promote"
    turn_on: Annotated[tuple[Outbound, ...], msgspec.Meta(min_length=1)]
