"""Resolves an access key to its holder from cached registers, or lists the registers that must be read first."""

import attrs
import msgspec

from cluster.access.leases import KnownKey, KnownRecord, LeaseEntry, Leases
from cluster.access.records import (
    BUILT_IN_POLICIES,
    ROOT,
    Policy,
    User,
    is_key_id,
    key_name,
    policy_name,
    user_name,
)
from cluster.base.ids import DEFAULT_ACCOUNT, principal_id
from cluster.state.secrets import KeyPair


@attrs.frozen(kw_only=True, cache_hash=True)
class Holder:
    """The user of an access key, with the key's secret and the user's policies."""

    user: str  # empty for the root key pair, which may do everything
    account: str = DEFAULT_ACCOUNT
    user_id: str = ""  # see principal_id
    account_id: str = DEFAULT_ACCOUNT
    secret: str = attrs.field(repr=False)
    documents: tuple[str, ...] = ()  # the documents of the stored policies
    built_in: tuple[str, ...] = ()  # the names of the built-in policies
    lacks_policy: bool = False  # an attached policy is missing, and may have contained a Deny


class Resolved(msgspec.Struct, frozen=True):
    """The result of a lookup. `holder` is None if the key does not exist or is disabled."""

    holder: Holder | None
    began: float  # the start time of the oldest read that the result is based on


class ReadFirst(msgspec.Struct, frozen=True):
    """The registers that must be read before the lookup can continue. They can be read concurrently."""

    names: tuple[bytes, ...]


def resolve_key(
    access_key: str, leases: Leases, *, now: float, since: float
) -> Resolved | ReadFirst:
    """Follows an access key to its user and the user's policies, as far as they are cached.

    Expired entries are still followed to find the registers that depend on them, so that all can be refreshed in one
    round.
    """
    holder, found = _follow(access_key, leases)
    names = tuple(
        name
        for name, kept in found.items()
        if kept is None or not leases.is_usable(kept, now=now, since=since)
    )
    if names:
        return ReadFirst(names)
    return Resolved(holder, min(kept.began for kept in found.values() if kept is not None))


def _follow(
    access_key: str, leases: Leases
) -> tuple[Holder | None, dict[bytes, LeaseEntry | None]]:
    """Returns the holder according to the cache, and the entries of all registers that were consulted."""
    found: dict[bytes, LeaseEntry | None] = {}

    def find(name: bytes) -> KnownRecord | None:
        kept = found[name] = leases.find(name)
        return None if kept is None else kept.known

    root = find(ROOT)
    if isinstance(root, KeyPair) and root.access_key == access_key:
        return Holder(user="", secret=root.secret_key), found
    key = find(key_name(access_key)) if is_key_id(access_key) else None
    if not isinstance(key, KnownKey):
        return None, found
    del found[ROOT]  # A user's key is never the root key, so the root register need not be fresh.
    if key.disabled:
        return None, found
    user = find(user_name(key.user))
    if not isinstance(user, User) or user.disabled or user.user_id != key.user_id:
        return None, found
    built_in = tuple(name for name in user.policies if name in BUILT_IN_POLICIES)
    stored = [find(policy_name(name)) for name in user.policies if name not in BUILT_IN_POLICIES]
    documents = tuple(policy.document for policy in stored if isinstance(policy, Policy))
    if len(documents) < len(stored):
        documents, built_in = (), ()
    holder = Holder(
        user=user.name, account=user.account, secret=key.secret, documents=documents, built_in=built_in,
        lacks_policy=len(documents) < len(stored), user_id=principal_id(user.name, user.user_id),
        account_id=principal_id(user.account, user.account_id),
    )  # fmt: skip
    return holder, found
