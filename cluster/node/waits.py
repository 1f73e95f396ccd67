"""Why a node serves no clients."""

import msgspec


class NodeWaits(msgspec.Struct, frozen=True):
    """Event: the node cannot serve clients yet. It answers 503 and keeps retrying."""

    what: str  # what the node is waiting for; clients are told, so it has no paths or host names
    reason: str

    def __str__(self) -> str:
        return f"the node waits for {self.what}: {self.reason}"
