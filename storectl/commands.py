"""What the commands of an extension need. This module does not load the server. See docs/extending.md."""

from storectl._private import claim_server_packages

claim_server_packages()

from cli.client import call_node
from cli.commands.options import STATE
from cluster.admin.api.base import AdminError, AdminRequest, AdminResponse

__all__ = ["STATE", "AdminError", "AdminRequest", "AdminResponse", "call_node"]
