"""Verifies access keys, passwords and sessions, and issues sessions (ADR 40).

The S3 port, the admin listener and extensions all use this class, and only decide how a credential travels.
"""

import hmac
from collections.abc import Callable, Collection, Iterable

from msgspec.structs import replace

from cluster.access.records import ROOT, AdminToken, User, check_policy_size, user_name
from cluster.access.resolve import Holder, user_origin
from cluster.access.session_tokens import (
    MAX_TOKEN_LENGTH,
    Origin,
    Session,
    SessionKind,
    draw_session_id,
    is_revocable,
    open_session,
    seal_session,
    session_secret,
)
from cluster.base.cache import MIB, SizedCache
from cluster.base.clock_trust import MAX_MARGIN_MS
from cluster.base.errors import ConfigError, NotFoundError, UnavailableError
from cluster.node.coordinator import Coordinator
from cluster.state.secrets import KeyPair
from ext.identity.backup_guard import BackupGuard
from ext.identity.credentials import (
    BEARER_SEPARATOR,
    NodeCredential,
    key_credential,
    session_credential,
)
from ext.identity.role_trust import has_lost_role
from s3.authorization.admin_actions import may_always_administer
from s3.authorization.validation import validate_limit_policy
from s3.errors import S3Error
from s3.policies.conditions import PolicyError
from s3.policies.language import allow_everywhere
from s3.signatures.sigv4 import DUMMY_SECRET

SIGN_IN_SECONDS = 12 * 3600
MAX_SESSION_SECONDS = 100 * 365 * 86400
_CREDENTIAL_BYTES = 2048  # an estimate, without the policies of the user, which are shared
_PARSED_FACTOR = 16  # the bytes of memory for each character of a policy
_OUTGOING = (
    "this session ends with the rotation of the master key: sign in again, or use an access key"
)


class Authenticator:
    """A process's implementation of s3.request.Credentials, and the issuer of its sessions.

    The coroutines raise UnavailableError if there is no quorum. Those that return an optional credential return None
    for one that is wrong, unknown, expired or revoked, and do not say which.
    """

    def __init__(
        self,
        core: Coordinator,
        *,
        check_serving: Callable[[], None] = lambda: None,
        outage_actions: Iterable[str] = (),
    ) -> None:
        """`check_serving` raises S3Error while all requests get 503. `outage_actions` need no quorum."""
        self._core = core
        self._check_serving = check_serving
        self._outage_actions = tuple(outage_actions)
        self._known: SizedCache[str, NodeCredential] = SizedCache(8 * MIB)  # by access key
        self._backup_guard = BackupGuard(core)

    # -- verifying

    async def find(
        self, access_key: str, token: str = "", *, has_begun: bool = False
    ) -> NodeCredential | None:
        """See Credentials."""
        self._check_serving()
        session = self._check_token(access_key, token, has_begun=has_begun) if token else None
        holder = await self._core.credentials.find(session or access_key)
        if holder is not None and holder.user and await self._is_mere_copy(session):
            return None
        return self._credential(access_key, holder, session, token)

    async def find_bearer(self, bearer: str) -> NodeCredential | None:
        """Returns the credential whose `bearer` this is."""
        session, token = self._open_bearer(bearer)
        if session is None:
            return None
        holder = await self._core.credentials.find(session)
        if holder is not None and holder.user and await self._is_mere_copy(session):
            return None
        return self._credential(session.session_id, holder, session, token)

    async def _is_mere_copy(self, session: Session | None) -> bool:
        """Returns whether a user's credential is that of another store. Admin tokens are never copied."""
        is_token = session is not None and session.kind == "token"
        return not is_token and await self._backup_guard.is_backup()

    def find_without_quorum(self, access_key: str, token: str = "") -> NodeCredential | None:
        """Like `find`, but from what this process remembers, however old. It is only for the outage actions.

        A session whose records are not cached gets the outage actions that it was allowed when it was issued.
        """
        session = self._check_token(access_key, token) if token else None
        try:
            holder = self._core.credentials.find_last_known(session or access_key)
        except UnavailableError:
            if session is None or not session.outage_actions:
                raise
            documents = (allow_everywhere(*session.outage_actions),)
            name = f"session:{session.session_id}"
            names = ("the session's permissions during an outage",)
            holder = Holder(user=name, origin=session.origin, documents=documents, names=names)
        return self._credential(access_key, holder, session, token)

    def find_bearer_without_quorum(self, bearer: str) -> NodeCredential | None:
        """Like `find_without_quorum`, for a bearer token or a cookie."""
        session, token = self._open_bearer(bearer)
        return None if session is None else self.find_without_quorum(session.session_id, token)

    async def root(self) -> NodeCredential:
        """Returns the credential of the root key pair, on whose behalf a local operator acts."""
        pair = await self._core.credentials.find_record(ROOT)
        credential = await self.find(pair.access_key) if isinstance(pair, KeyPair) else None
        if credential is None:
            raise UnavailableError("the root key pair is being created or replaced: try again")
        return credential

    # -- issuing

    async def sign_in(self, name: str, password: str) -> NodeCredential | None:
        """Returns a new session for a user's password.

        Raises OverloadedError if too many are being checked, and ConfigError if the node lacks the memory for that.
        """
        user = await self._core.passwords.verify(name, password)
        if user is None:
            return None
        return await self.start_session(user_origin(user, by_password=True))

    async def sign_in_with_key(self, access_key: str, secret: str) -> NodeCredential | None:
        """Returns a new session for a key pair.

        Without a quorum, that works for the root key pair and for keys that this process remembers. Every later use of
        the session is verified like that of any other, so a revoked key gains only the outage actions.
        """
        try:
            credential = await self.find(access_key)
        except UnavailableError:
            credential = self.find_without_quorum(access_key)
        # The comparison runs for an unknown key, too, so that the time does not reveal which keys exist.
        is_right = _equal(secret, DUMMY_SECRET if credential is None else credential.secret)
        if credential is None or not is_right:
            return None
        session = self._draft("sign-in", credential.holder.origin, SIGN_IN_SECONDS)
        return self._issue(credential.holder, session)

    async def start_session(
        self,
        origin: Origin,
        *,
        kind: SessionKind = "sign-in",
        seconds: float = SIGN_IN_SECONDS,
        policy: str = "",
    ) -> NodeCredential | None:
        """Returns a new session for an origin that the caller has authenticated. Raises the errors of `derive`.

        If the store would not learn of a revocation of the origin, the session lasts at most SIGN_IN_SECONDS.
        """
        if not is_revocable(origin):
            seconds = min(seconds, SIGN_IN_SECONDS)
        session = self._draft(kind, origin, seconds, policy)
        holder = await self._core.credentials.find(session)
        return None if holder is None else self._issue(holder, session)

    async def sign_out(self, credential: NodeCredential) -> None:
        """Ends a sign-in on all nodes. Does nothing for other kinds of credentials."""
        if credential.kind == "sign-in":
            await self._core.sessions.sign_out(credential.identity.access_key)

    def derive(self, parent: NodeCredential, *, seconds: float, policy: str = "") -> NodeCredential:
        """Returns a session with at most the permissions of `parent`, narrowed by a policy document if one is given.

        It outlasts a sign-in with a password or a key, but no other session, and never the password or the key itself.
        It is encrypted with the same master key as `parent`, so that a rotation ends both.

        Raises:
            ConfigError: The policy is invalid, too long or too expensive, or a rotation has just ended `parent`.
        """
        session = self._draft_child("derived", parent, seconds, policy)
        return self._issue(parent.holder, session, self._master_key_of(parent))

    async def as_user(self, name: str, maker: NodeCredential | None) -> NodeCredential:
        """Returns a sign-in of a user without asking for its password. Raises NotFoundError or ConfigError.

        The sign-in and what it makes end with `maker`, which is None for an operator on the node's own machine.
        """
        user = await self._core.credentials.find_record(user_name(name))
        if not isinstance(user, User):
            raise NotFoundError("user", name)
        session = self._draft("sign-in", user_origin(user, by_password=False), SIGN_IN_SECONDS)
        if (holder := await self._core.credentials.find(session)) is None:
            raise ConfigError(f"user {name} is disabled")
        if maker is None:
            return self._issue(holder, session)
        session = replace(session, maker=maker.holder.origin)
        return self._issue(holder, session, self._master_key_of(maker))

    def refuse_outgoing(self, parent: NodeCredential) -> None:
        """Raises ConfigError for a session of the master key that a rotation is about to drop."""
        if self._master_key_of(parent) == self._core.vault.keys.previous:
            raise ConfigError(_OUTGOING)

    async def create_token(
        self, parent: NodeCredential, *, label: str, seconds: float, policy: str = ""
    ) -> NodeCredential:
        """Like `derive`, but the session is an admin token, which is listed and can be revoked by itself."""
        if parent.kind not in {"key", "sign-in"}:
            raise ConfigError(
                "a token needs an access key or a sign-in, and not a temporary credential"
            )
        self.refuse_outgoing(parent)
        session = self._draft_child("token", parent, seconds, policy)
        session = replace(session, token_id=session.session_id)
        credential = self._issue(parent.holder, session, self._master_key_of(parent))
        expires_ms = credential.expires_ms or session.expires_ms
        await self._core.sessions.add_token(
            AdminToken(
                session.session_id,
                label,
                parent.holder.user,
                self._core.runtime.wall_ms(),
                expires_ms,
                credential.token,
            )
        )
        return credential

    async def is_valid(self, token: AdminToken) -> bool:
        """Returns whether an admin token has neither expired nor lost its origin."""
        session, _ = self._open(token.session)
        if session is None or self._has_passed(token.expires_ms):
            return False
        return await self._core.credentials.find(session) is not None

    def _draft(
        self, kind: SessionKind, origin: Origin, seconds: float, policy: str = ""
    ) -> Session:
        """Returns a new session, which counts from the latest date that may be right.

        Raises UnavailableError if that could lengthen it by more than a day.
        """
        verdict = self._core.clock_verdict()
        if verdict.lag_ms > MAX_MARGIN_MS:
            raise UnavailableError(f"no session can begin now: {verdict.doubt}")
        begin_ms = self._core.runtime.wall_ms() + verdict.lag_ms
        expires_ms = begin_ms + int(min(seconds, MAX_SESSION_SECONDS) * 1000)
        return Session(
            session_id=draw_session_id(expires_ms, self._core.runtime.rng),
            kind=kind,
            origin=origin,
            expires_ms=expires_ms,
            limits=(check_limit(policy),) if policy else (),
        )

    def _draft_child(
        self, kind: SessionKind, parent: NodeCredential, seconds: float, policy: str
    ) -> Session:
        child = self._draft(kind, parent.holder.origin, seconds, policy)
        session = parent.session
        if session is None:
            return child
        if session.kind != "sign-in" or not is_revocable(session.origin):
            child = replace(child, expires_ms=min(child.expires_ms, session.expires_ms))
        return replace(
            child,
            limits=session.limits + child.limits,
            token_id=session.token_id,
            maker=session.maker,
        )

    def _issue(self, holder: Holder, session: Session, key: bytes = b"") -> NodeCredential:
        identity = session_credential(session, "", "", holder).identity
        if session.kind != "derived":
            allowed = [
                action for action in self._outage_actions if may_always_administer(identity, action)
            ]
            session = replace(session, outage_actions=tuple(allowed))
        key = key or self._master_keys()[0]
        token = seal_session(session, key, self._core.runtime.rng)
        if len(token) > MAX_TOKEN_LENGTH:
            raise ConfigError("the policies and claims of this session are too long for its token")
        return session_credential(session, token, session_secret(token, key), holder)

    # -- tokens

    def _check_token(self, access_key: str, token: str, *, has_begun: bool = False) -> Session:
        session, _ = self._open(token)
        if session is None or session.session_id != access_key:
            raise S3Error("InvalidToken")
        if not has_begun and self._has_passed(session.expires_ms):
            raise S3Error("ExpiredToken")
        return session

    def _open_bearer(self, bearer: str) -> tuple[Session | None, str]:
        """Returns the session of a bearer string if that has the right secret and has not expired, and its token."""
        token, _, secret = bearer.partition(BEARER_SEPARATOR)
        session, key = self._open(token)
        if session is None or not _equal(secret, session_secret(token, key)):
            return None, ""
        return (None, "") if self._has_passed(session.expires_ms) else (session, token)

    def _credential(
        self, access_key: str, holder: Holder | None, session: Session | None, token: str
    ) -> NodeCredential | None:
        if holder is None or self._has_passed(holder.expires_ms):
            return None
        cached = self._known.get(access_key)
        if cached is not None and cached.holder is holder and cached.token == token:
            return cached
        if has_lost_role(holder):
            return None
        if session is None:
            credential = key_credential(access_key, holder)
        else:
            opened, key = self._open(token)
            if opened is None:  # a rotation has dropped its key during the lookup
                return None
            credential = session_credential(session, token, session_secret(token, key), holder)
        size = _CREDENTIAL_BYTES + _PARSED_FACTOR * (len(token) + len(holder.key_policy))
        self._known.put(access_key, credential, size)
        return credential

    def _open(self, token: str) -> tuple[Session | None, bytes]:
        """Returns the session of a token and the master key that has issued it, or None and b""."""
        for key in self._master_keys():
            if (session := open_session(token, key)) is not None:
                return session, key
        return None, b""

    def _master_key_of(self, parent: NodeCredential) -> bytes:
        """Returns the master key that has issued a session, or the current one for an access key."""
        if parent.token:
            _, key = self._open(parent.token)
        else:
            key = self._master_keys()[0]
        if not key:
            raise ConfigError(_OUTGOING)
        return key

    def _master_keys(self) -> tuple[bytes, ...]:
        """Returns MasterKeys.all, or the saved key until a quorum has confirmed it. Raises SealedError."""
        vault = self._core.vault
        saved = self._core.credentials.saved_keys
        if vault.is_open or saved is None:
            return vault.keys.all
        return (saved[0],)

    def _has_passed(self, expires_ms: int | None) -> bool:
        """Returns whether there is an expiry, and it has passed by the latest date that may be right."""
        if expires_ms is None:
            return False
        return expires_ms <= self._core.access_clock.now_ms()


def check_limit(document: str, actions: Collection[str] = ()) -> str:
    """Returns a policy that narrows an access key or a session. Raises ConfigError if it is invalid or expensive.

    `actions` are those of the node's admin operations and extensions, if the caller knows them.
    """
    check_policy_size("of the key or session", document)
    try:
        validate_limit_policy(document, actions)
    except PolicyError as error:
        raise ConfigError(f"the policy is invalid: {error}") from None
    return document


def _equal(given: str, expected: str) -> bool:
    return hmac.compare_digest(given.encode(errors="surrogatepass"), expected.encode())
