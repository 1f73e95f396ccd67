"""An ext4 file system on a loop device, which can be unmounted, copied block by block, and lose its power."""

import fcntl
import os
import struct
import subprocess
import tempfile
from pathlib import Path

from tests.support.programs import require
from tests.support.waiting import block_until

_SHUTDOWN = 0x8004587D  # EXT4_IOC_SHUTDOWN
_WITHOUT_FLUSH = struct.pack("I", 2)
_BYTES = 256 << 20


class Volume:
    """A disk that belongs at `path`. Its image is a new file in the directory `images`."""

    def __init__(self, path: Path, images: Path, original: Volume | None = None) -> None:
        """The disk is empty, or a copy of the blocks of an `original` that is not mounted."""
        self.path = path
        self.image = Path(tempfile.mkdtemp(dir=images), "image")
        if original is None:
            run("truncate", f"--size={_BYTES}", self.image)
            run("mkfs.ext4", "-q", "-m0", "-b4096", "-Jsize=4", self.image)
        else:
            run("cp", "--sparse=always", original.image, self.image)

    def mount(self) -> None:
        self.path.mkdir(parents=True, exist_ok=True)
        run("mount", "-o", "loop", self.image, self.path)

    def unmount(self) -> None:
        """Waits for the children of a killed node, which may still have files open."""
        command = [require("umount"), self.path]
        block_until(
            lambda: not subprocess.run(command, capture_output=True, check=False).returncode
        )

    def cut_power(self) -> None:
        """Drops all that was not synced. The file system fails until it is mounted again."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, _SHUTDOWN, _WITHOUT_FLUSH)
        finally:
            os.close(descriptor)


def run(program: str, *arguments: object) -> None:
    subprocess.run([require(program), *map(str, arguments)], check=True)
