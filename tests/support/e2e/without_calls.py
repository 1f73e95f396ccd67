"""Runs a program for which some system calls fail, as on an old kernel or in a sandbox. It needs amd64.

Usage: python without_calls.py NAME=ERROR... -- PROGRAM ARGUMENT...
"""

import ctypes
import errno
import os
import struct
import sys

# From <asm/unistd_64.h>. Each name stands for all calls with which the C library may do that.
NUMBERS = {
    "chmod": (90, 91, 268, 452),
    "chown": (92, 93, 94, 260),
    "fadvise": (221,),
    "fallocate": (285,),
    "flock": (73,),
    "fsync": (74, 75),
    "ioprio_set": (251,),
    "link": (86, 265),
    "madvise": (28,),
    "prctl": (157,),
    "rename": (82, 264, 316),
    "sched_setscheduler": (144,),
    "statfs": (137, 138),
    "symlink": (88, 266),
    "sync_file_range": (277,),
    "truncate": (76, 77),
    "utime": (280,),
    "after_linux_3_10": tuple(range(314, 470)),
}
# See seccomp(2), and "Linux Socket Filtering" in the kernel's documentation.
_LOAD_NUMBER, _JUMP_IF_EQUAL, _RETURN = 0x20, 0x15, 0x06
_ALLOW, _FAIL = 0x7FFF0000, 0x00050000
_SET_NO_NEW_PRIVS, _SET_SECCOMP, _MODE_FILTER = 38, 22, 2
_OLD_VERSION = 0x20000  # UNAME26, see personality(2)


def wrapper_without(**errors: str) -> tuple[str, ...]:
    """Returns a command that runs the rest of its line, as in `wrapper_without(flock="ENOLCK")`."""
    rules = [f"{name}={error}" for name, error in errors.items()]
    return sys.executable, "-P", __file__, *rules, "--"


def _install_filter(rules: list[str]) -> None:
    steps = [(_LOAD_NUMBER, 0, 0, 0)]
    for rule in rules:
        name, _, error = rule.partition("=")
        for number in NUMBERS[name]:
            steps.append((_JUMP_IF_EQUAL, 0, 1, number))
            steps.append((_RETURN, 0, 0, _FAIL | getattr(errno, error)))
    steps.append((_RETURN, 0, 0, _ALLOW))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *step) for step in steps))
    program = struct.pack("HP", len(steps), ctypes.addressof(code))
    libc = ctypes.CDLL(None)
    if any(rule.startswith("after_linux") for rule in rules):
        libc.personality(
            _OLD_VERSION
        )  # OpenSSL reads /dev/urandom only on a kernel that says it is old
    assert libc.prctl(_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
    assert libc.prctl(_SET_SECCOMP, _MODE_FILTER, program, 0, 0) == 0


if __name__ == "__main__":
    separator = sys.argv.index("--")
    _install_filter(sys.argv[1:separator])
    command = sys.argv[separator + 1 :]
    os.execvp(command[0], command)
