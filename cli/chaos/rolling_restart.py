"""The "rolling restart" scenario: every node is restarted as documented for operators, and no request may fail."""

import subprocess
import time

from cli.chaos.cluster import RECOVERY_SECONDS, ChaosCluster, ChaosDrive
from cli.chaos.records import Wrong
from cli.demo.local_cluster import LocalNode
from storectl.__main__ import STORECTL_COMMAND

_BALANCER_SECONDS = 2.0  # time for the node's requests in flight to finish
_REBOOT_SECONDS = 5.0


def restart_all_nodes(cluster: ChaosCluster, _: ChaosDrive) -> None:
    """Restarts the nodes one at a time, relying only on `node maintenance on` to decide when that is safe."""
    for node in cluster.nodes:
        gate = subprocess.run(  # noqa: S603
            [
                *STORECTL_COMMAND,
                "node",
                "maintenance",
                "on",
                "--timeout",
                str(RECOVERY_SECONDS),
                "--state",
                str(node.state),
            ],
            check=False,
            capture_output=True,
            text=True,
        )
        if gate.returncode:
            cluster.wrong.append(Wrong(f"node {node.number}", gate.stderr.strip().splitlines()[-1]))
            return
        cluster.drained.add(node.s3)
        time.sleep(_BALANCER_SECONDS)
        assert node.process is not None
        node.process.terminate()
        node.process.wait()
        time.sleep(_REBOOT_SECONDS)
        node.start()
        if not _wait_until_ready(cluster, node):
            return  # the run then reports that the store did not recover
        cluster.drained.discard(node.s3)


def _wait_until_ready(cluster: ChaosCluster, node: LocalNode) -> bool:
    return cluster.wait(lambda _status: node.is_ready()) is not None
