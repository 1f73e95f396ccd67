"""The table of all built-in admin operations."""

from cluster.admin.handlers.buckets import BUCKET_OPERATIONS
from cluster.admin.handlers.details import DETAIL_OPERATIONS
from cluster.admin.handlers.drives import DRIVE_OPERATIONS
from cluster.admin.handlers.forks import FORK_OPERATIONS
from cluster.admin.handlers.groups import GROUP_OPERATIONS
from cluster.admin.handlers.healing import HEALING_OPERATIONS
from cluster.admin.handlers.iam import IAM_OPERATIONS, PolicyHandlers
from cluster.admin.handlers.indexes import INDEX_OPERATIONS
from cluster.admin.handlers.layout import LAYOUT_OPERATIONS
from cluster.admin.handlers.ledger import LEDGER_OPERATIONS
from cluster.admin.handlers.nodes import NODE_OPERATIONS
from cluster.admin.handlers.recovery import RECOVERY_OPERATIONS
from cluster.admin.handlers.rotation import ROTATION_OPERATIONS
from cluster.admin.handlers.scrub_verdict import VERDICT_OPERATIONS
from cluster.admin.handlers.status import STATUS_OPERATIONS
from cluster.admin.handlers.upgrades import UPGRADE_OPERATIONS
from cluster.admin.handlers.vitals import VitalsHandler
from cluster.admin.service import OperationTable


def built_in_operations(policies: PolicyHandlers) -> OperationTable:
    """Returns the operations that every node has. The caller supplies the policy language, which belongs to S3."""
    return OperationTable(
        [
            *STATUS_OPERATIONS,
            *DRIVE_OPERATIONS,
            *NODE_OPERATIONS,
            *LAYOUT_OPERATIONS,
            *HEALING_OPERATIONS,
            *VERDICT_OPERATIONS,
            *RECOVERY_OPERATIONS,
            *BUCKET_OPERATIONS,
            *IAM_OPERATIONS,
            *GROUP_OPERATIONS,
            *policies.operations(),
            *DETAIL_OPERATIONS,
            *LEDGER_OPERATIONS,
            *UPGRADE_OPERATIONS,
            *FORK_OPERATIONS,
            *ROTATION_OPERATIONS,
            *INDEX_OPERATIONS,
            VitalsHandler().operation(),
        ]
    )
