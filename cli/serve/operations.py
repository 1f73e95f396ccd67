"""Assembles the table of a node's admin operations from those of all layers."""

from collections.abc import Callable, Iterable
from typing import Any

from cli.serve.fault_injection import FAULT_OPERATIONS
from cluster.admin.handlers.iam import PolicyHandlers
from cluster.admin.service import (
    AdminContext,
    AdminOperation,
    OperationTable,
)
from cluster.admin.table import built_in_operations
from cluster.base.errors import ConfigError
from cluster.objects.snapshots.taking import require_snapshot_level
from ext.audit.history_operation import GET_HISTORY
from ext.audit.operations import FEED_OPERATIONS
from ext.backup.operations import BACKUP_OPERATIONS
from ext.bucket_settings import LIST_BUCKET_SETTINGS
from ext.identity.join_tokens import CREATE_JOIN_TOKEN
from ext.identity.oidc.operations import PROVIDER_OPERATIONS
from ext.identity.roles.operations import ROLE_OPERATIONS
from ext.identity.session_operations import TokenHandlers, self_service_operations
from ext.rewind.operations import rewind_operations
from ext.search.operations import search_operations
from ext.sharing import S3Port, no_s3_port, sharing_operations
from ext.site import admin_actions, outage_actions
from ext.snapshots.operations import SNAPSHOT_OPERATIONS
from s3.authorization.admin_actions import ASSUME_ACTIONS
from s3.authorization.validation import validate_policy
from s3.operations import S3_OPERATIONS, S3Operation, all_actions
from s3.policies.conditions import PolicyError
from s3.policies.language import BUILT_IN, limits_snapshots, without_effect


def node_operations(
    extra: Iterable[AdminOperation[Any]] = (),
    find_port: Callable[[], S3Port] = no_s3_port,
    extra_s3: Iterable[S3Operation[Any]] = (),
) -> OperationTable:
    """Returns the operations of a node, with those of extensions. Raises ConfigError if two of them collide."""
    s3_actions = all_actions([*S3_OPERATIONS, *extra_s3])

    def actions() -> list[str]:
        return [*s3_actions, *admin_actions(table), *ASSUME_ACTIONS]

    def validate(context: AdminContext, name: str, document: str) -> list[str]:
        try:
            statements = validate_policy(document, actions())
        except PolicyError as error:
            raise ConfigError(f"policy {name}: {error}") from None
        if limits_snapshots(statements):  # a node of level 4 could not parse the policy
            require_snapshot_level(context.node.store.context)
        return list(without_effect(statements, actions()))

    built_in = built_in_operations(PolicyHandlers(BUILT_IN, validate))
    tokens = TokenHandlers(actions, lambda: outage_actions(table)).operations()
    of_identities = [*tokens, *self_service_operations(), *PROVIDER_OPERATIONS, *ROLE_OPERATIONS]
    try:
        table = OperationTable(
            [
                *built_in,
                *of_identities,
                CREATE_JOIN_TOKEN,
                *sharing_operations(find_port, s3_actions),
                *rewind_operations(lambda: find_port().s3),
                *search_operations(lambda: find_port().s3),
                *SNAPSHOT_OPERATIONS,
                LIST_BUCKET_SETTINGS,
                *BACKUP_OPERATIONS,
                *FEED_OPERATIONS,
                GET_HISTORY,
                *FAULT_OPERATIONS,
                *extra,
            ]
        )
    except ValueError as error:
        raise ConfigError(f"node.extensions: {error}") from error
    return table
