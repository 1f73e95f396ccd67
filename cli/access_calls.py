"""Answers the admin calls about users, access keys and policies. Each secret is shown only once."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from cluster.base.errors import ConfigError
from cluster.base.ids import DEFAULT_ACCOUNT
from cluster.node.running import Node
from cluster.state.secrets import KeyPair
from s3.operations import all_actions
from s3.policies.conditions import PolicyError
from s3.policies.language import BUILT_IN, parse_policy, without_effect

Arguments = Mapping[str, str]
AdminCall = Callable[[Node, Arguments], Awaitable[Any]]


def given(arguments: Arguments, name: str) -> str:
    """Returns an argument. Raises ConfigError where it is missing."""
    value = arguments.get(name)
    if not value:
        raise ConfigError(f"{name} is missing")
    return value


async def _add_user(node: Node, arguments: Arguments) -> Any:
    policies = [name for name in arguments.get("policies", "").split(",") if name]
    account = arguments.get("account") or DEFAULT_ACCOUNT
    user = await node.directory.add_user(given(arguments, "user"), policies, account)
    return {"user": user.name, "account": account, "policies": list(user.policies)}


def _turn_user(*, disabled: bool) -> AdminCall:
    async def turn(node: Node, arguments: Arguments) -> Any:
        await node.directory.set_user_disabled(given(arguments, "user"), disabled=disabled)

    return turn


async def _attach(node: Node, arguments: Arguments) -> Any:
    await node.directory.attach(given(arguments, "user"), given(arguments, "policy"))


async def _detach(node: Node, arguments: Arguments) -> Any:
    await node.directory.detach(given(arguments, "user"), given(arguments, "policy"))


async def _keys(node: Node, _: Arguments) -> Any:
    return [
        {
            "access_key": key.key_id, "user": key.user, "disabled": key.disabled,
            "needs_rotation": not node.directory.has_secret(key), "created_ms": key.created_ms,
        }
        for key in await node.directory.keys()
    ]  # fmt: skip


async def _create_key(node: Node, arguments: Arguments) -> Any:
    return _pair(await node.directory.create_key(given(arguments, "user")))


async def _rotate_key(node: Node, arguments: Arguments) -> Any:
    return _pair(await node.directory.rotate_key(given(arguments, "key")))


async def _rotate_root(node: Node, _: Arguments) -> Any:
    return _pair(await node.keyring.rotate_root()) | {"was_given": node.keyring.given is not None}


async def _replace_sealing_key(node: Node, _: Arguments) -> Any:
    pair = await node.replace_sealing_key()
    return None if pair is None else _pair(pair)


def _pair(pair: KeyPair) -> dict[str, str]:
    return {"access_key": pair.access_key, "secret_key": pair.secret_key}


async def _remove_key(node: Node, arguments: Arguments) -> Any:
    await node.directory.remove_key(given(arguments, "key"))


def _turn_key(*, disabled: bool) -> AdminCall:
    async def turn(node: Node, arguments: Arguments) -> Any:
        await node.directory.set_key_disabled(given(arguments, "key"), disabled=disabled)

    return turn


async def _encryption_keys(node: Node, _: Arguments) -> Any:
    return [
        {
            "encryption_key": key.name, "disabled": key.disabled, "secrets": len(key.secrets),
            "created_ms": key.created_ms,
        }
        for key in await node.core.data_keys.list()
    ]  # fmt: skip


async def _create_encryption_key(node: Node, arguments: Arguments) -> Any:
    name = given(arguments, "name")
    await node.core.data_keys.create(name)


async def _rotate_encryption_key(node: Node, arguments: Arguments) -> Any:
    name = given(arguments, "name")
    await node.core.data_keys.rotate(name)


def _turn_encryption_key(*, disabled: bool) -> AdminCall:
    async def turn(node: Node, arguments: Arguments) -> Any:
        name = given(arguments, "name")
        await node.core.data_keys.set_disabled(name, disabled=disabled)

    return turn


async def _policies(node: Node, _: Arguments) -> Any:
    own = [{"policy": p.name, "built_in": False} for p in await node.directory.policies()]
    return [{"policy": name, "built_in": True} for name in BUILT_IN] + own


async def _policy(node: Node, arguments: Arguments) -> Any:
    name = given(arguments, "policy")
    return {"document": BUILT_IN.get(name) or await node.directory.policy(name)}


async def _set_policy(node: Node, arguments: Arguments) -> Any:
    name, document = given(arguments, "policy"), given(arguments, "document")
    try:
        statements = parse_policy(document)
    except PolicyError as error:
        raise ConfigError(f"policy {name}: {error}") from None
    await node.directory.set_policy(name, document)
    return {"without_effect": without_effect(statements, all_actions())}


async def _remove_policy(node: Node, arguments: Arguments) -> Any:
    await node.directory.remove_policy(given(arguments, "policy"))


ACCESS_CALLS: Mapping[tuple[str, bytes], AdminCall] = {
    ("POST", b"/user/add"): _add_user,
    ("POST", b"/user/disable"): _turn_user(disabled=True),
    ("POST", b"/user/enable"): _turn_user(disabled=False),
    ("POST", b"/user/attach"): _attach,
    ("POST", b"/user/detach"): _detach,
    ("GET", b"/keys"): _keys,
    ("POST", b"/key/create"): _create_key,
    ("POST", b"/key/rotate"): _rotate_key,
    ("POST", b"/key/rotate-root"): _rotate_root,
    ("POST", b"/key/remove"): _remove_key,
    ("POST", b"/key/disable"): _turn_key(disabled=True),
    ("POST", b"/key/enable"): _turn_key(disabled=False),
    ("POST", b"/sealing-key/replace"): _replace_sealing_key,
    ("GET", b"/encryption-keys"): _encryption_keys,
    ("POST", b"/encryption-key/create"): _create_encryption_key,
    ("POST", b"/encryption-key/rotate"): _rotate_encryption_key,
    ("POST", b"/encryption-key/disable"): _turn_encryption_key(disabled=True),
    ("POST", b"/encryption-key/enable"): _turn_encryption_key(disabled=False),
    ("GET", b"/policies"): _policies,
    ("GET", b"/policy"): _policy,
    ("POST", b"/policy/set"): _set_policy,
    ("POST", b"/policy/remove"): _remove_policy,
}
