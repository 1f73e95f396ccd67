"""Connects a store to a tier and to a replica."""

from tests.support.e2e.node import NodeProcess
from tests.support.notifications.receivers import Receiver, rules_xml
from tests.support.tier.processes import add_tier, ask, move, run

DATA = bytes(range(250)) * 1000
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
REPLICATION = (
    b"<ReplicationConfiguration><Role>arn:storectl:remote:::cold</Role><Rule>"
    b"<Status>Enabled</Status><Prefix></Prefix><Destination><Bucket>arn:aws:s3:::replicas</Bucket>"
    b"</Destination></Rule></ReplicationConfiguration>"
)


def connect_to_others(node: NodeProcess, remote: NodeProcess, webhook: Receiver) -> None:
    """Moves /warm/key to a tier, and makes the bucket `sent` replicate and notify."""
    add_tier(node, "COLD", remote, "cold")
    ask(node, "PUT", "/warm")
    ask(node, "PUT", "/warm/key", DATA)
    move(node, "warm", "COLD")
    for server, bucket in (node, "/sent"), (remote, "/replicas"):
        ask(server, "PUT", bucket)
        ask(server, "PUT", bucket, VERSIONING, "versioning")
    ask(node, "PUT", "/sent", REPLICATION, "replication")
    run(node, "target", "add", "hook", "webhook", webhook.url)
    ask(node, "PUT", "/sent", rules_xml("hook:webhook"), "notification")
