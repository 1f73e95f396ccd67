"""`storectl group`: give policies to several users at once."""

from pathlib import Path

import click

from cli.client import call_node
from cli.commands.options import JSON, STATE
from cli.output.access import print_groups
from cli.output.console import paragraph, show
from cluster.admin.api import groups as api


@click.group()
def group() -> None:
    """Manage groups of users."""


@group.command("add")
@click.argument("name")
@click.option("--policy", "policies", multiple=True, help="Attach this policy. May be repeated.")
@STATE
def group_add(name: str, policies: tuple[str, ...], state: Path | None) -> None:
    """Create a group. Its members have its policies in addition to their own."""
    call_node(state, api.AddGroup(name, policies))
    paragraph(f"group {name} added")


@group.command("list")
@STATE
@JSON
def group_list(*, state: Path | None, as_json: bool) -> None:
    """List all groups with their policies and members."""
    show(call_node(state, api.ListGroups()), print_groups, as_json=as_json)


@group.command("remove")
@click.argument("name")
@STATE
def group_remove(name: str, state: Path | None) -> None:
    """Remove a group that has no members."""
    call_node(state, api.RemoveGroup(name))
    paragraph(f"group {name} removed")


@group.command("add-member")
@click.argument("name")
@click.argument("users", nargs=-1, required=True)
@STATE
def group_add_member(name: str, users: tuple[str, ...], state: Path | None) -> None:
    """Make users members of a group."""
    for user in users:
        call_node(state, api.AddGroupMember(name, user))
        paragraph(f"user {user} added to group {name}")


@group.command("remove-member")
@click.argument("name")
@click.argument("users", nargs=-1, required=True)
@STATE
def group_remove_member(name: str, users: tuple[str, ...], state: Path | None) -> None:
    """Take users out of a group."""
    for user in users:
        call_node(state, api.RemoveGroupMember(name, user))
        paragraph(f"user {user} removed from group {name}")


@group.command("attach")
@click.argument("name")
@click.argument("policy")
@STATE
def group_attach(name: str, policy: str, state: Path | None) -> None:
    """Attach a policy to a group."""
    call_node(state, api.AttachGroupPolicy(name, policy))
    paragraph(f"policy {policy} attached to group {name}")


@group.command("detach")
@click.argument("name")
@click.argument("policy")
@STATE
def group_detach(name: str, policy: str, state: Path | None) -> None:
    """Detach a policy from a group."""
    call_node(state, api.DetachGroupPolicy(name, policy))
    paragraph(f"policy {policy} detached from group {name}")


@group.command("disable")
@click.argument("name")
@STATE
def group_disable(name: str, state: Path | None) -> None:
    """Suspend what the policies of a group allow. Their Deny statements stay in force."""
    call_node(state, api.DisableGroup(name))
    paragraph(f"group {name} disabled")


@group.command("enable")
@click.argument("name")
@STATE
def group_enable(name: str, state: Path | None) -> None:
    """Make the policies of a group apply again."""
    call_node(state, api.EnableGroup(name))
    paragraph(f"group {name} enabled")
