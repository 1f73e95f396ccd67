"""`storectl role`: define permissions that users and web identities can assume for a limited time."""

import json
from pathlib import Path
from typing import IO

import click

from cli.client import call_node
from cli.commands.options import JSON, STATE, TEXT_FILE, duration_option, read_json
from cli.exits import CONFIG, fail
from cli.output.access import print_roles
from cli.output.console import paragraph, print_json, show
from cluster.admin.api import roles as api

_MAX_SESSION = duration_option("--max-session", "The longest session, from 1h to 12h.", "1h")


@click.group()
def role() -> None:
    """Manage roles, which users and web identities assume through STS."""


@role.command("add")
@click.argument("name")
@click.argument("trust_policy", type=TEXT_FILE)
@click.option("--account", default="", help="The account of its sessions. The default is root.")
@_MAX_SESSION
@STATE
def role_add(
    name: str, trust_policy: IO[bytes], account: str, max_session: float, state: Path | None
) -> None:
    """Create a role. The JSON file TRUST_POLICY, or standard input (-), says who may assume it."""
    call_node(state, api.AddRole(name, read_json(trust_policy), account, int(max_session)))
    paragraph(f"role {name} added: give it permissions with `storectl role attach {name} POLICY`")


@role.command("list")
@STATE
@JSON
def role_list(*, state: Path | None, as_json: bool) -> None:
    """List all roles with their policies."""
    show(call_node(state, api.ListRoles()), print_roles, as_json=as_json)


@role.command("show")
@click.argument("name")
@STATE
def role_show(name: str, state: Path | None) -> None:
    """Print the trust policy of a role."""
    roles = {row.role: row for row in call_node(state, api.ListRoles())}
    if name not in roles:
        fail(f"no such role: {name}", CONFIG)
    print_json(json.loads(roles[name].trust_policy))


@role.command("trust")
@click.argument("name")
@click.argument("trust_policy", type=TEXT_FILE)
@STATE
def role_trust(name: str, trust_policy: IO[bytes], state: Path | None) -> None:
    """Replace the trust policy of a role. Any change ends its sessions."""
    call_node(state, api.SetTrustPolicy(name, read_json(trust_policy)))
    paragraph(f"trust policy of role {name} set")


@role.command("limit")
@click.argument("name")
@_MAX_SESSION
@STATE
def role_limit(name: str, max_session: float, state: Path | None) -> None:
    """Set the longest duration of the new sessions of a role."""
    call_node(state, api.LimitRoleSessions(name, int(max_session)))
    paragraph(f"sessions of role {name} limited")


@role.command("remove")
@click.argument("name")
@STATE
def role_remove(name: str, state: Path | None) -> None:
    """Remove a role, and end its sessions."""
    call_node(state, api.RemoveRole(name))
    paragraph(f"role {name} removed")


@role.command("attach")
@click.argument("name")
@click.argument("policy")
@STATE
def role_attach(name: str, policy: str, state: Path | None) -> None:
    """Attach a policy to a role."""
    call_node(state, api.AttachRolePolicy(name, policy))
    paragraph(f"policy {policy} attached to role {name}")


@role.command("detach")
@click.argument("name")
@click.argument("policy")
@STATE
def role_detach(name: str, policy: str, state: Path | None) -> None:
    """Detach a policy from a role."""
    call_node(state, api.DetachRolePolicy(name, policy))
    paragraph(f"policy {policy} detached from role {name}")
