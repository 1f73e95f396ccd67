"""Checks that all objects survive the loss of drives."""

from tests.support.e2e.node import lose_directory

CRAWL = "0.02"  # MiB per second


def check_without(ledger, node, *numbers):
    """Loses as many drives as the code has parity, so that every read needs all other shards."""
    node.wait_caught_up()
    for number in numbers:
        lose_directory(node.drive(number))
    ledger.check()
