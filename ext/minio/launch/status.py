"""Shows in the status of a node what `storectl server` has found doubtful at its start."""

from collections.abc import Sequence

import trio

from cluster.base.supervision import Emit
from cluster.node.running import Node
from ext.api import Extension


def warnings_extension(warnings: Sequence[str]) -> Extension:
    """Returns an extension that adds these warnings to the status."""

    async def show(node: Node, _: Emit) -> None:
        for number, warning in enumerate(warnings):
            node.core.local_warnings[f"minio launch {number}"] = warning
        await trio.sleep_forever()

    return Extension(task=show if warnings else None)
