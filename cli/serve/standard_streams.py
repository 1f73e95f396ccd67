"""Protects the descriptors of the standard streams, before a node opens any file or socket."""

import os


def reserve_standard_streams() -> None:
    """Opens /dev/null in place of closed standard streams.

    Otherwise the next files opened would get their descriptors, and a library that prints could corrupt a drive's
    index.
    """
    while (fd := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(fd)
