"""Changes files as a failing disk does."""

import os


def rot(path, data):
    """Changes a file as a disk does, without a trace in its inode."""
    before = path.stat()
    path.write_bytes(data)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
