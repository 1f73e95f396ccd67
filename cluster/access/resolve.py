"""Resolves an access key or a session to its holder from cached registers, or lists those that must be read first."""

import hashlib
from collections.abc import Iterable, Sequence

import attrs
import msgspec

from cluster.access.leases import KnownKey, KnownRecord, LeaseEntry, Leases
from cluster.access.records import (
    BUILT_IN_POLICIES,
    LDAP_GRANTS,
    PROVIDERS,
    ROOT,
    SIGN_OUTS,
    TOKENS,
    LdapGrants,
    LdapPerson,
    Policy,
    Providers,
    Role,
    User,
    UserGroup,
    group_name,
    is_key_id,
    key_name,
    policy_name,
    role_name,
    user_name,
)
from cluster.access.session_tokens import (
    KeyOrigin,
    Origin,
    RoleOrigin,
    RootOrigin,
    Session,
    UserOrigin,
    WebOrigin,
)
from cluster.base.errors import UnavailableError
from cluster.base.ids import DEFAULT_ACCOUNT, principal_id, role_principal
from cluster.state.secrets import KeyPair, identify_sealed

_KINDS = {User: "user", UserGroup: "group", Role: "role"}


@attrs.frozen(kw_only=True, cache_hash=True)
class Holder:
    """The user of an access key or a session, with the policies that apply to it."""

    user: str  # empty for the root key pair, which may do everything
    origin: Origin
    account: str = DEFAULT_ACCOUNT
    user_id: str = ""  # see principal_id
    account_id: str = DEFAULT_ACCOUNT
    secret: str = attrs.field(default="", repr=False)  # of the access key; a session has its own
    documents: tuple[str, ...] = ()  # the documents of the stored and inline policies
    names: tuple[str, ...] = ()  # one description for each of them, such as "policy NAME"
    built_in: tuple[str, ...] = ()  # the names of the built-in policies
    # The documents of disabled or former groups, of which only a Deny applies.
    denying: tuple[str, ...] = ()
    denying_names: tuple[str, ...] = ()
    lacks_policy: bool = False  # a policy or a group is missing, and may have contained a Deny
    key_policy: str = ""  # the document that narrows the access key
    expires_ms: int | None = None  # of the access key
    ldap: LdapPerson | None = None  # the person for whom the user stands
    assumed: tuple[Role, Holder] | None = None  # the role, and the caller who has assumed it


class Resolved(msgspec.Struct, frozen=True):
    """The result of a lookup. `holder` is None if the key or the session does not exist or has been revoked."""

    holder: Holder | None
    began: float  # the start time of the oldest read that the result is based on


class ReadFirst(msgspec.Struct, frozen=True):
    """The registers that must be read before the lookup can continue. They can be read concurrently."""

    names: tuple[bytes, ...]


def resolve_key(
    access_key: str | Session, leases: Leases, *, now: float, since: float
) -> Resolved | ReadFirst:
    """Follows an access key or a session to its user, groups and policies, as far as they are cached.

    Expired entries are still followed to find the registers that depend on them, so that all can be refreshed in one
    round.
    """
    resolver = _Resolver(leases)
    holder = resolver.follow(access_key)
    names = tuple(
        name
        for name, kept in resolver.consulted.items()
        if kept is None or not leases.is_usable(kept, now=now, since=since)
    )
    if names:
        return ReadFirst(names)
    began = min(kept.began for kept in resolver.consulted.values() if kept is not None)
    return Resolved(holder, began)


def resolve_last_known(
    access_key: str | Session, leases: Leases, root: KeyPair | None
) -> Holder | None:
    """Returns the holder according to cached records of any age, or None if they show that there is none.

    `root` is the root key pair, unless the cache has one. A session counts as neither signed out nor removed unless the
    cache says so.

    Raises:
        UnavailableError: A record that the answer depends on is not cached.
    """
    resolver = _Resolver(leases, root)
    if isinstance(access_key, Session):
        if resolver.has_ended(access_key):
            return None
        resolver.consulted.clear()
    holder = resolver.follow(access_key)
    # These are the prefixes of the registers without which an answer can still be given.
    optional = (SIGN_OUTS, TOKENS) if root is None else (SIGN_OUTS, TOKENS, ROOT)
    uncached = [name for name, kept in resolver.consulted.items() if kept is None]
    if not all(name.startswith(optional) for name in uncached):
        raise UnavailableError("this node cannot verify the credential while there is no quorum")
    return holder


def user_origin(user: User, *, by_password: bool) -> UserOrigin:
    """Returns the origin of a user's sessions. With `by_password`, they end when the password is set again."""
    if not by_password:
        password = None
    elif user.ldap is None:
        password = identify_sealed(user.password)
    else:
        password = user.ldap.password_set.encode()
    return UserOrigin(user.name, user.user_id, user.generation, password)


def _fingerprint(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:16]


@attrs.define
class _Resolver:
    """Follows references through the cache, and notes the entries of all registers that it consults.

    A register that is not cached counts as empty. A result is therefore valid only if the caller finds every entry in
    `consulted` present and fresh.
    """

    _leases: Leases
    _root: KeyPair | None = None
    consulted: dict[bytes, LeaseEntry | None] = attrs.field(factory=dict)

    def follow(self, access_key: str | Session) -> Holder | None:
        """Returns the holder of an access key or a session according to the cache, or None if there is none."""
        if isinstance(access_key, Session):
            return self._holder_of_session(access_key)
        root = self._find(ROOT) or self._root
        if isinstance(root, KeyPair) and root.access_key == access_key:
            return _root_holder(root)
        if not is_key_id(access_key) or self._find(key_name(access_key)) is None:
            return None
        # A user's key is never the root key, so the entry of the root key pair need not be fresh.
        del self.consulted[ROOT]
        return self._holder_of_key(access_key)

    def has_ended(self, session: Session) -> bool:
        """Returns whether the cache shows that a session was signed out, or that its admin token was removed."""
        if session.token_id:
            name = TOKENS + session.token_id.encode()
            token = self._find(name)
            is_cached = self.consulted[name] is not None
            return is_cached and token is None
        name = SIGN_OUTS + session.session_id.encode()
        return session.kind == "sign-in" and self._find(name) is not None

    def _find(self, name: bytes) -> KnownRecord | None:
        """Returns the cached content of a register, or None if it is empty or not cached. Notes it as consulted."""
        kept = self._leases.find(name)
        self.consulted[name] = kept
        return None if kept is None else kept.known

    def _holder_of_session(self, session: Session) -> Holder | None:
        """Returns a session's holder, or None if the session, its origin or the origin of its maker has ended."""
        if self.has_ended(session):
            return None
        if session.maker is not None and self._holder_of_origin(session.maker) is None:
            return None
        return self._holder_of_origin(session.origin)

    def _holder_of_origin(self, origin: Origin) -> Holder | None:
        """Returns the holder that an origin names, or None if that holder has changed since the session began."""
        holder = None
        match origin:
            case RootOrigin():
                root = self._find(ROOT) or self._root
                holder = _root_holder(root) if isinstance(root, KeyPair) else None
            case KeyOrigin():
                holder = self._holder_of_key(origin.key_id)
            case UserOrigin():
                user = self._find(user_name(origin.name))
                if isinstance(user, User) and not user.disabled:
                    by_password = origin.password is not None
                    holder = self._holder_of_user(user, user_origin(user, by_password=by_password))
            case WebOrigin():
                holder = self._holder_of_web_identity(origin)
            case RoleOrigin():
                holder = self._holder_of_role(origin)
        # The holder's origin is built from the present records, so it differs after a new generation or password.
        return holder if holder is not None and holder.origin == origin else None

    def _holder_of_key(self, key_id: str) -> Holder | None:
        """Returns the holder of an access key, or None if the key or its user is missing, disabled or replaced."""
        key = self._find(key_name(key_id))
        if not isinstance(key, KnownKey) or key.disabled:
            return None
        user = self._find(user_name(key.user))
        if not isinstance(user, User) or user.disabled or user.user_id != key.user_id:
            return None
        holder = self._holder_of_user(user, KeyOrigin(key_id, key.generation, user.generation))
        if holder is None:
            return None
        return attrs.evolve(
            holder, secret=key.secret, key_policy=key.policy, expires_ms=key.expires_ms
        )

    def _holder_of_user(self, user: User, origin: Origin) -> Holder | None:
        """Returns a user as a holder, with its own policies and those of its groups.

        Returns None for a person of the LDAP directory who no longer has access. A disabled group contributes only
        denials, and a missing one sets `lacks_policy`.
        """
        ldap_policies: set[str] = set()
        denying_policies: set[str] = set()
        if user.ldap is not None:
            grants = self._find(LDAP_GRANTS)
            if user.ldap.state != "active" or not isinstance(grants, LdapGrants):
                return None
            ldap_policies = grants.policies_of(user.ldap)
            denying_policies = grants.denying_policies_of(user.ldap)
        holder = Holder(
            user=user.name,
            ldap=user.ldap,
            origin=origin,
            account=user.account,
            user_id=principal_id(user.name, user.user_id),
            account_id=principal_id(user.account, user.account_id),
        )
        records = [self._find(group_name(name)) for name in user.groups]
        groups = [record for record in records if isinstance(record, UserGroup)]
        if len(groups) < len(records):
            return attrs.evolve(holder, lacks_policy=True)
        disabled = [group for group in groups if group.disabled]
        if disabled or denying_policies:
            suspended = self._with_policies_of(holder, disabled, denying_policies)
            holder = attrs.evolve(
                holder,
                denying=suspended.documents,
                denying_names=suspended.names,
                lacks_policy=suspended.lacks_policy,
            )
        enabled = (group for group in groups if not group.disabled)
        return self._with_policies_of(holder, [user, *enabled], ldap_policies)

    def _holder_of_role(self, origin: RoleOrigin) -> Holder | None:
        """Returns the holder of a role's session, or None if the role or the caller who assumed it has changed."""
        role = self._find(role_name(origin.name))
        source = self._holder_of_origin(origin.source)
        if source is None or not isinstance(role, Role):
            return None
        if (role.role_id, role.generation) != (origin.role_id, origin.generation):
            return None
        name = role_principal(role.name)
        holder = Holder(
            user=f"{name}:{origin.session_name}",
            origin=origin,
            account=role.account,
            user_id=principal_id(name, role.role_id),
            account_id=principal_id(role.account, role.account_id),
            expires_ms=source.expires_ms,
            assumed=(role, source),
        )
        return self._with_policies_of(holder, [role])

    def _holder_of_web_identity(self, origin: WebOrigin) -> Holder | None:
        """Returns the holder of an OpenID Connect session, or None if its provider was changed or removed."""
        known = self._find(PROVIDERS)
        if not isinstance(known, Providers):
            return None
        for provider in known.providers:
            if (provider.name, provider.generation) == (origin.provider, origin.generation):
                # No user can have this name or this id.
                name = f"oidc:{provider.name}:{origin.subject}"
                holder = Holder(
                    user=name,
                    origin=origin,
                    account=provider.account,
                    user_id=name,
                    account_id=principal_id(provider.account, provider.account_id),
                )
                return self._with_policies(holder, origin.policies)
        return None

    def _with_policies_of(
        self, holder: Holder, records: Sequence[User | UserGroup | Role], more: Iterable[str] = ()
    ) -> Holder:
        """Returns the holder with the attached and inline policies of these records, and those named in `more`."""
        names = [name for record in records for name in record.policies]
        holder = self._with_policies(holder, [*names, *more])
        inline = {
            f"inline policy {name} of {_KINDS[type(record)]} {record.name}": document
            for record in records
            for name, document in record.inline_policies
        }
        documents = (*holder.documents, *inline.values())
        return attrs.evolve(holder, documents=documents, names=(*holder.names, *inline))

    def _with_policies(self, holder: Holder, policies: Iterable[str]) -> Holder:
        """Returns the holder with the policies of these names, or with `lacks_policy` set if one does not exist."""
        names = sorted(set(policies))
        stored_names = [name for name in names if name not in BUILT_IN_POLICIES]
        stored = [self._find(policy_name(name)) for name in stored_names]
        documents = tuple(policy.document for policy in stored if isinstance(policy, Policy))
        if len(documents) < len(stored):
            return attrs.evolve(holder, lacks_policy=True)
        built_in = tuple(name for name in names if name in BUILT_IN_POLICIES)
        described = tuple(f"policy {name}" for name in stored_names)
        return attrs.evolve(holder, documents=documents, names=described, built_in=built_in)


def _root_holder(root: KeyPair) -> Holder:
    origin = RootOrigin(_fingerprint(f"{root.access_key} {root.secret_key}".encode()))
    return Holder(user="", origin=origin, secret=root.secret_key)
