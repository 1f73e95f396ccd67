"""The commands `mc admin` for users, groups and policies. Each is one call of the API that ext.minio serves."""

from collections.abc import Mapping, Sequence
from typing import Any, BinaryIO

import click

from cli.mc.client import McClient, alias_argument
from cli.mc.keys import MC_SVCACCT
from cli.mc.session import McError, also_named, command_name, given_or_read, json_line, say
from cluster.state.input_files import read_json_text

_user = click.Group("user", [MC_SVCACCT], help="Manage users.")
_group = click.Group("group", help="Manage groups.")
_policy = click.Group("policy", help="Manage policies.")
_admin = click.Group("admin", [_user, _group, _policy])
_admin.add_command(MC_SVCACCT, "accesskey")
MC_ADMIN = click.Group(commands=[_admin])
_name = click.argument("name")


@_admin.command("info")
@alias_argument
def _describe_cluster(alias: McClient) -> None:
    """Show the nodes, and count the drives."""
    info = alias.admin("GET info")
    lines = [f"{server['endpoint']}: {server['state']}" for server in info["servers"]]
    lines.append(
        "{onlineDisks} drives online, {offlineDisks} drives offline".format(**info["backend"])
    )
    say(*lines, info=info)


@_user.command("add")
@alias_argument
@click.argument("name", required=False)
@click.argument("secret", required=False)
def _add_user(alias: McClient, name: str | None, secret: str | None) -> None:
    """Add a user, or set its secret key. Keys that are left out are read from standard input."""
    name = given_or_read(name, "Access key")
    user = {"secretKey": given_or_read(secret, "Secret key"), "status": "enabled"}
    alias.admin("PUT add-user", user, encrypts=True, accessKey=name)
    say(f"Added user `{name}` successfully.", accessKey=name, userStatus="enabled")


@_user.command("rm")
@alias_argument
@_name
def _remove_user(alias: McClient, name: str) -> None:
    """Remove a user."""
    alias.admin("DELETE remove-user", accessKey=name)
    say(f"Removed user `{name}` successfully.", accessKey=name)


@also_named(_user, "disable")
@_user.command("enable")
@alias_argument
@_name
def _switch_user(alias: McClient, name: str) -> None:
    """Enable or disable a user."""
    status = f"{command_name()}d"
    alias.admin("PUT set-user-status", accessKey=name, status=status)
    say(f"{status.title()} user `{name}` successfully.", accessKey=name)


@_user.command("ls")
@alias_argument
def _list_users(alias: McClient) -> None:
    """List the users."""
    for name, user in alias.admin("GET list-users", decrypts=True).items():
        fields = _user_fields(name, user)
        say("{userStatus:9}  {accessKey:20}  {policyName}".format(**fields), **fields)


@_user.command("info")
@alias_argument
@_name
def _describe_user(alias: McClient, name: str) -> None:
    """Describe a user."""
    user = alias.admin("GET user-info", accessKey=name)
    fields = _user_fields(name, user)
    groups = " ".join(user.get("memberOf") or ())
    say(
        f"AccessKey: {name}",
        f"Status: {fields['userStatus']}",
        f"PolicyName: {fields['policyName']}",
        f"MemberOf: [{groups}]",
        **fields,
    )


@_group.command("add")
@alias_argument
@_name
@click.argument("members", nargs=-1, required=True)
def _add_members(alias: McClient, name: str, members: Sequence[str]) -> None:
    """Add users to a group, which is created if necessary."""
    alias.admin("PUT update-group-members", {"group": name, "members": members, "isRemove": False})
    say(f"Added members `{','.join(members)}` to group `{name}` successfully.", groupName=name)


@_group.command("rm")
@alias_argument
@_name
@click.argument("members", nargs=-1)
def _remove_members(alias: McClient, name: str, members: Sequence[str]) -> None:
    """Remove members, or an empty group."""
    alias.admin("PUT update-group-members", {"group": name, "members": members, "isRemove": True})
    removed = f"members {{{','.join(members)}}} from group" if members else "group"
    say(f"Removed {removed} {name} successfully.", groupName=name)


@also_named(_group, "disable")
@_group.command("enable")
@alias_argument
@_name
def _switch_group(alias: McClient, name: str) -> None:
    """Enable or disable a group."""
    status = f"{command_name()}d"
    alias.admin("PUT set-group-status", group=name, status=status)
    say(f"{status.title()} group `{name}` successfully.", groupName=name)


@_group.command("ls")
@alias_argument
def _list_groups(alias: McClient) -> None:
    """List the groups."""
    groups = alias.admin("GET groups") or []
    say(*groups, groups=groups)


@_group.command("info")
@alias_argument
@_name
def _describe_group(alias: McClient, name: str) -> None:
    """Describe a group."""
    group = alias.admin("GET group", group=name)
    status = group["status"]
    policy = group["policy"]
    members = group["members"] or []
    lines = (
        f"Group: {name}",
        f"Status: {status}",
        f"Policy: {policy}",
        f"Members: {','.join(members)}",
    )
    say(*lines, groupName=name, members=members, groupStatus=status, groupPolicy=policy)


@_policy.command("create")
@alias_argument
@_name
@click.argument("file", type=click.File("rb"))
def _create_policy(alias: McClient, name: str, file: BinaryIO) -> None:
    """Create or replace a policy."""
    alias.admin("PUT add-canned-policy", read_json_text(file).encode(), name=name)
    say(f"Created policy `{name}` successfully.", policy=name)


@_policy.command("rm")
@alias_argument
@_name
def _remove_policy(alias: McClient, name: str) -> None:
    """Remove a policy."""
    alias.admin("DELETE remove-canned-policy", name=name)
    say(f"Removed policy `{name}` successfully.", policy=name)


@_policy.command("ls")
@alias_argument
def _list_policies(alias: McClient) -> None:
    """List the policies."""
    for name in alias.admin("GET list-canned-policies"):
        say(name, policy=name)


@_policy.command("info")
@alias_argument
@_name
def _describe_policy(alias: McClient, name: str) -> None:
    """Print a policy."""
    info = alias.admin("GET info-canned-policy", name=name, v="2")
    say(json_line(info), policy=name, policyInfo=info)


@also_named(_policy, "detach")
@_policy.command("attach")
@alias_argument
@click.argument("policies", nargs=-1, required=True)
@click.option("--user", "-u", default="")
@click.option("--group", "-g", default="")
def _associate(alias: McClient, policies: Sequence[str], user: str, group: str) -> None:
    """Attach or detach policies. It succeeds if that was done before."""
    verb = command_name()
    holder = {"user": user, "group": group}
    alias.admin(
        f"POST idp/builtin/policy/{verb}",
        {"policies": policies, **holder},
        encrypts=True,
        decrypts=True,
        accept="XMinioAdminPolicyChangeAlreadyApplied",
    )
    whom = f"{'To' if verb == 'attach' else 'From'} {'User' if user else 'Group'}: {user or group}"
    say(f"{verb.title()}ed Policies: [{' '.join(policies)}]", whom, **holder)


@_policy.command("set")
@alias_argument
@click.argument("policies")
@click.argument("holder", metavar="user=NAME|group=NAME")
def _replace_policies(alias: McClient, policies: str, holder: str) -> None:
    """Replace the policies of a user or a group, as older releases of mc did."""
    kind, _, name = holder.partition("=")
    if kind not in {"user", "group"}:
        raise McError("the last argument must be user=NAME or group=NAME")
    is_group = json_line(kind == "group")
    alias.admin(
        "PUT set-user-or-group-policy", policyName=policies, userOrGroup=name, isGroup=is_group
    )
    say(f"Policy `{policies}` is set on {kind} `{name}`", policy=policies, userOrGroup=name)


@_policy.command("entities")
@alias_argument
@click.option("--user", "-u")
@click.option("--group", "-g")
@click.option("--policy", "-p")
def _list_entities(alias: McClient, **named: Any) -> None:
    """Show who has which policies."""
    query = {kind: name for kind, name in named.items() if name}
    entities = alias.admin("GET idp/builtin/policy-entities", decrypts=True, **query)
    say(json_line(entities), result=entities)


def _user_fields(name: str, user: Mapping[str, Any]) -> dict[str, object]:
    return {
        "accessKey": name,
        "policyName": user.get("policyName", ""),
        "userStatus": user["status"],
        "memberOf": [{"name": group} for group in user.get("memberOf") or ()],
    }
