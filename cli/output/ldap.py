"""Prints the LDAP directory, its groups and its people."""

from cli.output.console import paragraph, table, warn
from cli.output.text import format_time, print_line
from cluster.admin.api import ldap as api


def print_directory(info: api.LdapInfo | None) -> None:
    """Prints the output of `ldap show`."""
    if info is None:
        paragraph("The store has no LDAP directory. Connect one with `storectl ldap set`.")
        return
    settings = info.settings
    nesting = "with" if settings.nested_groups else "without"
    groups = (
        f"{settings.group_filter} in {'; '.join(settings.group_bases)}, {nesting} nested groups"
    )
    last = format_time(info.synced_ms, "seconds") if info.synced_ms else "never"
    _print_fields(
        ("servers", ", ".join(settings.urls)),
        ("bind DN", settings.bind_dn or "none (anonymous)"),
        ("people", f"{settings.user_filter} in {'; '.join(settings.user_bases)}"),
        ("groups", groups if settings.group_bases else "none"),
        ("account", settings.account),
        ("synced", f"{last} (every {settings.sync_seconds} seconds)"),
    )
    if info.groups:
        print_line()
        table(
            ("group", "state", "policies"),
            [
                (
                    group.group,
                    "missing" if group.is_missing else "active",
                    ", ".join(group.policies),
                )
                for group in info.groups
            ],
        )
    if settings.allow_plaintext and any(url.startswith("ldap:") for url in settings.urls):
        warn("passwords are sent to the directory without TLS")
    if info.without_password_time:
        warn(
            f"for {info.without_password_time} of its people, the directory does not show when the password was set. "
            "A new password may not end their sessions, which therefore last at most 12 hours. In OpenLDAP, enable "
            "the overlay ppolicy, and let the account that searches read pwdChangedTime"
        )
    if info.problem:
        warn(f"the last synchronization has failed: {info.problem}")


def print_person(person: api.LdapPersonInfo) -> None:
    """Prints the output of `ldap lookup`."""
    _print_fields(
        ("DN", person.dn),
        ("name", person.username),
        ("state", person.state),
        ("user", person.user or "none yet"),
        ("policies", ", ".join(person.policies) or "none"),
        *(("group", group) for group in person.groups),
    )


def print_added(user: api.LdapUserInfo) -> None:
    """Prints the output of `ldap add-user`."""
    paragraph(f"user {user.user} stands for {user.dn}")
    if user.state != "active":
        warn(f"this person is {user.state} in the directory, and has no access")


def print_ldap_users(rows: list[api.LdapUserInfo]) -> None:
    """Prints the output of `ldap users`."""
    table(
        ("user", "state", "since", "policies", "DN"),
        [
            (
                row.user,
                row.state,
                format_time(row.since_ms, "minutes"),
                ", ".join(row.policies),
                row.dn,
            )
            for row in rows
        ],
    )


def print_sync(result: api.LdapSyncResult) -> None:
    """Prints the output of `ldap sync`."""
    paragraph(f"users looked up: {result.users}, changed: {result.changed}")


def _print_fields(*fields: tuple[str, str]) -> None:
    for label, text in fields:
        paragraph(text, label=f"{label:10}")
