"""The registry of tiers, and the settings of the extension."""

from typing import Annotated

import msgspec

from cluster.access.registries import EntryKind
from cluster.admin.api.tiers import TierLocation
from cluster.objects.tier_storage import TIER_KIND

_Seconds = Annotated[float, msgspec.Meta(gt=0, le=30 * 86_400)]


class TierEntry(msgspec.Struct, frozen=True):
    """A tier. While it is being removed, it takes no new copies, and `removal` identifies that attempt."""

    location: TierLocation
    removal: bytes = b""


TIERS = EntryKind(TIER_KIND, TierEntry)


class TierSettings(msgspec.Struct, frozen=True):
    """The table [ext.tier] (docs/how-to/cold-tier.md).

    Attributes:
        transfers: How many versions a node uploads at a time, for each bucket.
        part_mib: A larger copy is uploaded in parts of this size, or in larger ones if it would have too many.
        transfer_seconds: See TransferSettings.seconds.
        poll_seconds: See TaskSettings.
        grace_seconds: See TaskSettings.
        retry_seconds: See TaskSettings.
        scrub_days: The period within which every copy is checked to exist, or 0 to do so only on request.
        verify_gib: About how much each scrub of a tier downloads, to verify a rotating share of its copies.
    """

    transfers: Annotated[int, msgspec.Meta(ge=1, le=32)] = 4
    part_mib: Annotated[int, msgspec.Meta(ge=5, le=4096)] = 128
    transfer_seconds: _Seconds = 3600.0
    poll_seconds: _Seconds = 5.0
    grace_seconds: _Seconds = 900.0
    retry_seconds: _Seconds = 30.0
    scrub_days: Annotated[float, msgspec.Meta(ge=0, le=365)] = 30.0
    verify_gib: Annotated[float, msgspec.Meta(ge=0, le=1e9)] = 10.0
