"""Finds the holder of an access key in what is known of the registers, or names the registers to read first. Pure."""

import attrs
import msgspec

from cluster.access.leases import Kept, KnownKey, KnownRecord, Leases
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
    """The user of an access key, with its secret and its policies. Without any policy nothing is allowed."""

    user: str  # empty: the root key pair's, which may do everything
    account: str = DEFAULT_ACCOUNT
    user_id: str = ""  # see principal_id
    account_id: str = DEFAULT_ACCOUNT
    secret: str = attrs.field(repr=False)
    documents: tuple[str, ...] = ()  # of the policies that are stored
    built_in: tuple[str, ...] = ()  # names of the others
    lacks_policy: bool = False  # one is gone, which may have denied anything


class Resolved(msgspec.Struct, frozen=True):
    """The answer. None: the key does not exist, or must not be used."""

    holder: Holder | None
    began: float  # when the oldest of the reads began that it rests on


class ReadFirst(msgspec.Struct, frozen=True):
    """The registers that have to be read before there is an answer, all at once."""

    names: tuple[bytes, ...]


def resolve_key(
    access_key: str, leases: Leases, *, now: float, since: float
) -> Resolved | ReadFirst:
    """Goes from the access key to its user and on to the policies, as far as they are known.

    Content that is too old still tells which registers follow, so that all of them are read again in one round.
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


def _follow(access_key: str, leases: Leases) -> tuple[Holder | None, dict[bytes, Kept | None]]:
    """Finds the holder as far as it is known, and the registers on the way with their content."""
    found: dict[bytes, Kept | None] = {}

    def find(name: bytes) -> KnownRecord | None:
        kept = found[name] = leases.find(name)
        return None if kept is None else kept.known

    root = find(ROOT)
    if isinstance(root, KeyPair) and root.access_key == access_key:
        return Holder(user="", secret=root.secret_key), found
    key = find(key_name(access_key)) if is_key_id(access_key) else None
    if not isinstance(key, KnownKey):
        return None, found
    del found[ROOT]  # root never has the key of a user, so that register need not be fresh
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
