"""Messages about the settings of the nodes. docs/reference/settings.md describes the settings."""

from cluster.admin.api.base import AdminRequest, AdminResponse


class SettingInForce(AdminResponse, frozen=True, kw_only=True):
    """One setting. Values are written as in the TOML file. Whatever may be a secret is replaced by "…"."""

    name: str  # such as "node.listen"
    value: str
    default: str
    description: str
    is_reloadable: bool


class NodeSettings(AdminResponse, frozen=True, kw_only=True):
    """The settings with which a node runs now."""

    node_name: str
    settings: list[SettingInForce]


class SettingsReport(AdminResponse, frozen=True, kw_only=True):
    """The settings of all nodes, beginning with the node that answers."""

    nodes: list[NodeSettings]
    unreachable: list[str]  # the names of the nodes that did not answer


class GetSettings(AdminRequest[SettingsReport], frozen=True):
    """Returns the settings in force on every node, without secrets."""

    route = "GET /settings"
    is_forwardable = True
