"""Finds people and groups in the directory, and verifies passwords. Everything here blocks."""

import re
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import TYPE_CHECKING

import attrs
from msgspec.structs import replace

from cluster.access.records import LdapGroup, LdapPerson
from cluster.admin.api.ldap import LdapSettings
from cluster.base.distinguished_names import exact_dn, normalize_dn
from cluster.base.errors import ConfigError
from ext.identity.ldap import entries, filters
from ext.identity.ldap.entries import LdapEntry
from ext.identity.ldap.errors import DirectoryError, NoSuchBaseError, TooManyEntriesError

if TYPE_CHECKING:
    from ext.identity.ldap.connection import LdapConnection

MAX_LDAP_GROUPS = 1000  # of one person; a token of Windows holds 1,015
_MAX_NAMESAKES = 10
_MEMBERS_PER_SEARCH = 50
# Every directory ignores the case of ASCII letters in these attributes (RFC 4519).
_USUAL_NAME = re.compile(r"(?:(?:cn|uid|ou|dc|o|c|l|st)=[^,+\\]*(?:,|\Z))+")


@attrs.frozen
class DirectorySearch:
    """The searches on one connection. The methods raise DirectoryError unless the directory has answered in full.

    Attributes:
        connection: Bound as the account that searches.
        connect: Opens another connection to the same server.
        now_ms: The time against which the expiry of accounts is judged.
    """

    _connection: LdapConnection
    _connect: Callable[[], LdapConnection]
    _settings: LdapSettings
    _now_ms: int

    def check_bases(self) -> None:
        """Verifies that all bases of the settings can be read, and have ids."""
        for base in (*self._settings.user_bases, *self._settings.group_bases):
            entry = self._read(base, entries.id_attributes(self._settings))
            if entry is None:
                raise DirectoryError(
                    f"{base} does not exist, or the account that searches may not read it"
                )
            self._id_of(entry)

    # -- people

    def authenticate(
        self, name: str, password: str, on_found: Callable[[str], None]
    ) -> LdapPerson | None:
        """Returns the person if the password is right and the account is enabled.

        `on_found` gets the id of the entry before the password is sent, and may raise an error to prevent that.
        """
        entry = self._find_one(name)
        if entry is not None:
            on_found(self._id_of(entry))
        with closing(self._connect()) as connection:
            if entry is None or entries.is_disabled(entry, self._now_ms):
                # The answer should take about as long as for a wrong password.
                connection.bind(f"cn=storectl-unknown-user,{self._settings.user_bases[0]}", "-")
                return None
            if not connection.bind(entry.dn, password):
                return None
        return self._describe(entry, found_as=name)

    def find_person(self, text: str) -> LdapPerson | None:
        """Returns the person who has this name or distinguished name, if the settings admit it."""
        if _is_dn(text):
            entry = self._read(text, entries.person_attributes(self._settings))
            return None if entry is None else self._describe(entry, found_as="")
        entry = self._find_one(text)
        return None if entry is None else self._describe(entry, found_as=text)

    def refresh_person(self, known: LdapPerson) -> LdapPerson:
        """Returns what has become of a person. It keeps its name and its groups while it has no access."""
        found_as = known.username
        entry = self._find_by_former_name(known)
        if entry is None:
            found_as = ""
            attributes = entries.person_attributes(self._settings)
            entry = self._find_by_id(known.entry_id, self._search_people, attributes)
        try:
            person = None if entry is None else self._describe(entry, found_as=found_as)
        except ConfigError:  # its DN cannot be used; an error would let the person keep its access
            return replace(known, state="unresolved")
        if person is None:
            return replace(known, state="left")
        if person.state != "active":
            return replace(known, dn=person.dn, state=person.state)
        return person

    def _find_by_former_name(self, known: LdapPerson) -> LdapEntry | None:
        with suppress(TooManyEntriesError):
            namesakes = self._find_all(known.username)
            matching = [entry for entry in namesakes if self._id_of(entry) == known.entry_id]
            if matching:
                return matching[0]
        return None

    def _describe(self, entry: LdapEntry, *, found_as: str) -> LdapPerson | None:
        """Returns a person, or None if the user filter does not find it by its own name.

        A name other than `found_as` must be unique, because policies may rely on it, and its holder may be allowed to
        choose it.
        """
        name = entries.username_of(entry, self._settings)
        person = LdapPerson(
            entry_id=self._id_of(entry),
            dn=normalize_dn(entry.dn),
            username=name,
            groups=(),
            password_set=entries.password_set(entry),
            state="unresolved",
        )
        if not self._owns_normalized_dn(entry):
            return replace(person, dn=entry.dn)
        if found_as and not name:
            return person
        with suppress(TooManyEntriesError, ConfigError):  # the latter for the DN of a group
            if name and name == found_as:
                ids = [person.entry_id]
            else:
                ids = [self._id_of(namesake) for namesake in self._find_all(name)]
            if person.entry_id not in ids:
                return None
            if entries.is_disabled(entry, self._now_ms):
                return replace(person, state="disabled")
            if len(ids) == 1 and not entries.hides_state(entry):
                return replace(person, state="active", groups=self._groups_of(entry.dn, name))
        return person

    def _find_one(self, name: str) -> LdapEntry | None:
        with suppress(TooManyEntriesError):
            namesakes = self._find_all(name)
            if len(namesakes) == 1:
                return namesakes[0]
        return None

    def _find_all(self, name: str) -> list[LdapEntry]:
        if not entries.is_username(name):
            return []
        search_filter = filters.fill(self._settings.user_filter, name=name)
        return self._search_people(search_filter, entries.person_attributes(self._settings))

    def _search_people(self, search_filter: str, attributes: Sequence[str]) -> list[LdapEntry]:
        """A base that was deleted has no people. If all are missing, the settings or the permissions are wrong."""
        by_dn = {}
        bases = self._settings.user_bases
        missing = 0
        for base in bases:
            try:
                for entry in self._connection.search(
                    base, search_filter, attributes, most=_MAX_NAMESAKES
                ):
                    by_dn[entry.dn] = entry  # bases may overlap
            except NoSuchBaseError:
                missing += 1
                if missing == len(bases):
                    raise
        return [*by_dn.values()]

    # -- groups

    def find_group(self, dn: str) -> LdapGroup | None:
        """Returns the entry with this distinguished name, if a search for groups can find it."""
        entry = self._read(dn, entries.id_attributes(self._settings))
        return None if entry is None else self.refresh_group(self._as_group(entry))

    def refresh_group(self, known: LdapGroup) -> LdapGroup | None:
        """Returns a group with the name that it has now, or None if it is gone or that name is ambiguous."""
        attributes = entries.id_attributes(self._settings)
        entry = self._find_by_id(known.entry_id, self._search_groups, attributes)
        return self._as_group(entry) if entry and self._owns_normalized_dn(entry) else None

    def _groups_of(self, dn: str, name: str) -> tuple[LdapGroup, ...]:
        """Searches breadth-first, and visits each group once, so that a cycle ends. Raises TooManyEntriesError."""
        groups: dict[str, LdapGroup] = {}
        members = [dn]
        attributes = entries.id_attributes(self._settings)
        while members:
            batch = members[:_MEMBERS_PER_SEARCH]
            members = members[_MEMBERS_PER_SEARCH:]
            search_filter = filters.any_of(
                filters.fill(self._settings.group_filter, name=name, dn=member) for member in batch
            )
            for entry in self._search_groups(search_filter, attributes):
                group = self._as_group(entry)
                if group.entry_id in groups:
                    continue
                groups[group.entry_id] = group
                if self._settings.nested_groups:
                    members.append(entry.dn)
            if len(groups) > MAX_LDAP_GROUPS:
                raise TooManyEntriesError(f"{dn} is in more than {MAX_LDAP_GROUPS} groups")
        return tuple(groups[entry_id] for entry_id in sorted(groups))

    def _search_groups(self, search_filter: str, attributes: Sequence[str]) -> list[LdapEntry]:
        """Every base must exist, because a group that is hidden may have a Deny."""
        return [
            entry
            for base in self._settings.group_bases
            for entry in self._connection.search(
                base, search_filter, attributes, most=MAX_LDAP_GROUPS
            )
        ]

    def _as_group(self, entry: LdapEntry) -> LdapGroup:
        if not self._owns_normalized_dn(entry):
            raise ConfigError(
                f"{entry.dn!a} can be mistaken for {normalize_dn(entry.dn)!a}: rename the group"
            )
        return LdapGroup(self._id_of(entry), normalize_dn(entry.dn))

    # -- entries

    def _owns_normalized_dn(self, entry: LdapEntry) -> bool:
        """Returns whether the name by which policies and declarations know an entry cannot mean another one."""
        exact = exact_dn(entry.dn)
        normalized = normalize_dn(entry.dn)
        is_only_lowered = exact.lower() == normalized
        if exact == normalized:
            return True
        if is_only_lowered and exact.isascii() and _USUAL_NAME.fullmatch(exact):
            return True
        meant = self._read(normalized, entries.id_attributes(self._settings))
        # Directories disagree with Unicode on the lower case of some ordinary letters, such as the Turkish dotted I.
        return is_only_lowered if meant is None else exact_dn(meant.dn) == exact

    def _find_by_id(
        self,
        entry_id: str,
        search: Callable[[str, Sequence[str]], list[LdapEntry]],
        attributes: Sequence[str],
    ) -> LdapEntry | None:
        attribute, _, value = entry_id.partition(":")
        if attribute == entries.BY_DN:
            return self._read(bytes.fromhex(value).decode(), attributes)
        candidates = search(f"({attribute}={filters.escape(bytes.fromhex(value))})", attributes)
        return next((entry for entry in candidates if self._id_of(entry) == entry_id), None)

    def _read(self, dn: str, attributes: Sequence[str]) -> LdapEntry | None:
        with suppress(NoSuchBaseError):
            return next(iter(self._connection.search(dn, None, attributes, most=1)), None)
        return None

    def _id_of(self, entry: LdapEntry) -> str:
        return entries.entry_id(entry, self._settings)


def _is_dn(text: str) -> bool:
    with suppress(ConfigError):
        return "," in normalize_dn(text)
    return False
