"""Messages about the LDAP directory, its people and its groups."""

from typing import Annotated, Literal

import msgspec

from cluster.admin.api.base import AdminRequest, AdminResponse, Name

DEFAULT_USER_FILTER = "(uid=%s)"
DEFAULT_GROUP_FILTER = "(member=%d)"
DEFAULT_SYNC_SECONDS = 300
MAX_USERNAME_LENGTH = 256

# What the directory says of a person. Only an active one has access. A person is "unresolved" if it has no
# readable and unique name, or if its groups cannot all be read.
type LdapState = Literal["active", "disabled", "left", "unresolved"]


class LdapSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How to reach an LDAP directory, and how to find people and groups in it.

    Attributes:
        urls: Servers of the same directory, as ldaps://HOST[:PORT], or as ldap://HOST[:PORT] for StartTLS.
        user_bases: The entries below which people are found.
        user_filter: Finds one person, for whose name %s stands. A person whom it stops finding loses access.
        bind_dn: The account that searches. If empty, searches are anonymous.
        group_bases: The entries below which groups are found. If there are none, people have no groups.
        group_filter: Finds the groups of a member. %d stands for its distinguished name, and %s for the person's name.
        nested_groups: Whether a person is also a member of the groups that contain its groups.
        id_attribute: Identifies an entry for as long as it exists. The default is entryUUID, nsUniqueId or objectGUID.
            With "dn", a renamed entry is a new one, and one that is created again is the old one.
        account: The account of the people. The default is `root`.
        sync_seconds: How often all known people are looked up again.
        ca_certificates: The certificate authorities to trust for the servers, in PEM. The default is the system's.
        allow_plaintext: Whether ldap:// goes without StartTLS, which exposes all passwords to the network.
    """

    urls: Annotated[tuple[Name, ...], msgspec.Meta(min_length=1, max_length=8)]
    user_bases: Annotated[tuple[Name, ...], msgspec.Meta(min_length=1, max_length=16)]
    user_filter: str = DEFAULT_USER_FILTER
    bind_dn: str = ""
    group_bases: Annotated[tuple[Name, ...], msgspec.Meta(max_length=16)] = ()
    group_filter: str = DEFAULT_GROUP_FILTER
    nested_groups: bool = True
    id_attribute: str = ""
    account: str = ""
    sync_seconds: Annotated[int, msgspec.Meta(ge=1, le=86400)] = DEFAULT_SYNC_SECONDS
    ca_certificates: str = ""
    allow_plaintext: bool = False


class LdapGroupInfo(AdminResponse, frozen=True):
    """A group of the directory that has policies."""

    group: str  # its distinguished name
    policies: tuple[str, ...]
    is_missing: (
        bool  # it was deleted, and a new group of the same name does not inherit its policies
    )


class LdapInfo(AdminResponse, frozen=True):
    """The directory, without its password."""

    settings: LdapSettings
    groups: list[LdapGroupInfo]
    synced_ms: int | None  # when all known people were last looked up
    problem: str | None  # why the last attempt to do that has failed, if it has
    without_password_time: int = 0  # the active people whose sessions a new password may not end


class LdapUserInfo(AdminResponse, frozen=True):
    """A user who stands for a person of the directory, as of its last sign-in or synchronization."""

    user: str
    dn: str
    username: str
    state: LdapState
    since_ms: int  # when it got this state
    groups: tuple[str, ...]  # including those that contain them
    policies: tuple[str, ...]  # of these groups, and of the user itself


class LdapPersonInfo(AdminResponse, frozen=True):
    """A person as the directory describes it now."""

    dn: str
    username: str
    state: LdapState
    groups: tuple[str, ...]
    policies: tuple[str, ...]  # that it would have after signing in
    user: str | None  # null if it has neither signed in nor been added


class LdapCheck(AdminResponse, frozen=True):
    """The outcome of storing the settings. `problem` says why this node cannot search the directory now, if so."""

    problem: str | None


class LdapSyncResult(AdminResponse, frozen=True):
    """How many users were looked up, and how many of them have changed."""

    users: int
    changed: int


class LdapSignIn(AdminResponse, frozen=True):
    """The user whose password was right. `id` is the value of aws:userid in policies."""

    user: str
    id: str


class GetLdap(AdminRequest[LdapInfo | None], frozen=True):
    """Returns the settings of the LDAP directory and the policies of its groups, or null if there is none."""

    route = "GET /ldap"


class SetLdap(AdminRequest[LdapCheck], frozen=True):
    """Connects the store to an LDAP directory, or replaces all its settings. Users and policies are kept."""

    route = "POST /ldap/set"
    denied_with = frozenset({"admin:SetProvider"})
    unlogged = frozenset({"bind_password"})
    settings: LdapSettings
    bind_password: str = ""


class CompareLdapSecret(AdminRequest[bool], frozen=True):
    """Returns whether the stored password for the directory has this value. See CompareSecret."""

    route = "POST /ldap/compare"
    is_read_only = True
    unlogged = frozenset({"bind_password"})
    bind_password: str


class RemoveLdap(AdminRequest[None], frozen=True):
    """Disconnects the directory. With `force`, its users and their access keys are removed, if there are any."""

    route = "POST /ldap/remove"
    denied_with = frozenset({"admin:RemoveProvider", "admin:RemoveUser"})
    force: bool = False


class SetLdapGroup(AdminRequest[None], frozen=True):
    """Replaces the policies of the group that has this distinguished name now. It keeps them if it is renamed."""

    route = "POST /ldap/group/set"
    denied_with = frozenset({"admin:AttachGroupPolicy", "admin:DetachGroupPolicy"})
    group: Name
    policies: tuple[Name, ...] = ()


class FindLdapGroup(AdminRequest[LdapGroupInfo], frozen=True):
    """Looks up a group in the directory by its distinguished name."""

    route = "GET /ldap/group"
    group: Name


class FindLdapPerson(AdminRequest[LdapPersonInfo], frozen=True):
    """Looks up a person in the directory, by the name with which it signs in or by its distinguished name."""

    route = "GET /ldap/person"
    person: Name


class ListLdapUsers(AdminRequest[list[LdapUserInfo]], frozen=True):
    """Lists the users who stand for people of the directory."""

    route = "GET /ldap/users"


class AddLdapUser(AdminRequest[LdapUserInfo], frozen=True):
    """Creates the user for a person unless it exists, so that it can get policies and access keys of its own."""

    route = "POST /ldap/user/add"
    denied_with = frozenset({"admin:AddUser"})
    person: Name


class SyncLdap(AdminRequest[LdapSyncResult], frozen=True):
    """Looks up all known people and groups in the directory now, without waiting for the next interval."""

    route = "POST /ldap/sync"


class AuthenticateLdapUser(AdminRequest[LdapSignIn], frozen=True):
    """Verifies a person's password, and creates or updates its user. The console's sign-in and STS use it."""

    route = "POST /ldap/authenticate"
    audience = "local"
    unlogged = frozenset({"password"})
    username: Annotated[str, msgspec.Meta(max_length=MAX_USERNAME_LENGTH)]
    password: str


class UpdateLdapUser(AdminRequest[None], frozen=True):
    """Describes a change that came from the directory for the audit log. It is not an operation of the table."""

    route = "POST /ldap/user/update"
    user: str
    dn: str
    state: LdapState
    joined_groups: tuple[str, ...]
    left_groups: tuple[str, ...]
