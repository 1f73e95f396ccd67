"""The sequences of events that the sweep tries, beside single restores.

Each is a store of `trials.SHAPES` and a script, whose steps are methods of `trials.Trial`. No client may get a wrong
answer at any time. After the script, the store must become healthy with the same drives and without an operator, unless
the script ends with a refusal. So a false alarm fails a cell as a loss does.
"""

# The drives were moved to disks whose mounts hide the old files, and one boot lacks those mounts.
_OLD_FILES = (
    "unmount {0}; form; stop; cover {0}; start; change; stop; unmount {0}; look 12; stop; mount {0}"
)
# Once, another disk is mounted in the place of the right one.
_OLD_DISK = "form; stop; clone {0}; start; change; stop; swap {0}; look; stop; swap {0}"
_EMPTY_DISK = "clone {0}; form; change; stop; swap {0}; look; stop; swap {0}"
# The state directory goes with the first disk, and as in a container, there is no spare record.
_GIVE_UP_FIRST = "form; backup; stop; unmount 1; restore; recover; stop; mount 1; forget"
_GIVE_UP_SECOND = "form; stop; unmount 2; recover; stop; mount 2; forget"
_EACH_ALONE = "form; stop; unmount 2; refuses; stop; mount 2; unmount 1; refuses; stop; mount 1"

_FAULTS = {
    "old_files": {
        "mirror": _OLD_FILES.format(2),
        "six": _OLD_FILES.format("[456]"),
        "formed": _OLD_FILES.format(2),
    },
    "old_files_within_parity": {"six": _OLD_FILES.format("[56]")},
    "right_disk_after_old_disk": {
        "single": _OLD_DISK.format(1),
        "mirror": _OLD_DISK.format(2),
        "pair": _OLD_DISK.format(1),
        "six": _OLD_DISK.format("[123]"),
        "formed": _OLD_DISK.format("m[12]/*"),
    },
    "right_disk_after_empty_disk": {
        "mirror": _EMPTY_DISK.format(1),
        "six": _EMPTY_DISK.format("[12]"),
    },
    "each_disk_alone": {"mirror": _EACH_ALONE, "pair": _EACH_ALONE},
    "half_serves_reads": {"mirror": "form; stop; unmount 2; refuses; serve_reads; stop; mount 2"},
    "given_up_first_disk_alone": {"pair": f"{_GIVE_UP_FIRST}; unmount 2; refuses"},
    "given_up_second_disk_alone": {"mirror": f"{_GIVE_UP_SECOND}; unmount 1; refuses"},
    "two_recoveries": {"pair": f"{_GIVE_UP_FIRST}; unmount 2; recover; stop; mount 2; forget; refuses"},
    "retired_drive_alone": {
        "nine": "form; retire; stop m1; unmount m1/[12]; look 15; stays_retired; stop; mount m1/[12]"
    },
    "start_during_restore": {"solo": "form; save; stop; restore_files shards; look; stop; restore_rest"},
    "live_copy": {"six": "form; save [123] state; change; save [456]; stop; restore_files; refuses"},
    "two_nodes_through_fuse": {"solo": "form; twin; stop"},
    "dropped_write": {"mirror": "form; drop_write"},
    "first_machine_gets_new_disk": {"grown": "clone m1/1; grow; kill m1; swap m1/1; reinstall"},
}  # fmt: skip

_COPIERS = {"cp_a": "cp -a", "cp_r": "cp -r", "rsync": "rsync -a"}

# Ordinary events, after which no drive may be taken for an outdated one.
_HARMLESS = {
    "cut": dict.fromkeys(("single", "mirror", "formed"), "form; load cut"),
    "kill": dict.fromkeys(("single", "mirror", "formed"), "form; load kill"),
    "cut_during_start": dict.fromkeys(("single", "mirror", "formed"), "form; load cut; boot; cut"),
    "cut_and_late_starts": {"formed": "form; load cut; look 3 m3; look 3 m2"},
    **{
        f"move_by_{name}": dict.fromkeys(("single", "mirror"), f"form; stop; copy {tool}; swap")
        for name, tool in _COPIERS.items()
    },
    "move_in_two_passes": dict.fromkeys(
        ("single", "mirror"), "form; copy rsync -a; change; stop; copy rsync -a --delete; swap"
    ),
    "move_after_kill": dict.fromkeys(("single", "mirror"), "form; change; kill; copy cp -a; swap"),
    "move_after_cut": dict.fromkeys(("single", "mirror"), "form; change; cut; copy rsync -a; swap"),
    "move_after_cut_under_load": dict.fromkeys(("single", "solo"), "form; load cut; copy cp -a; swap"),
    "chown_after_cut_under_load": {"single": "form; load cut; chown"},
    "disk_missing_once": {
        "mirror": "form; stop; unmount 1; look; stop; mount 1",
        "six": "form; stop; unmount 1; look; change; stop; mount 1",
        "grown": "grow; stop; unmount m1/1; look; stop; mount m1/1",
    },
    "all_disks_missing_once": {"grown": "grow; stop; unmount; refuses; stop; mount"},
    "away_during_growth": {"formed": "form; stop m3; join; change; cut; look 3 m3"},
    "away_during_rotation": {"formed": "form; stop m3; rotate; change; cut; look 3 m3; start; rotate done"},
    **{
        f"cut_at_{step}": {"formed": f"form; rotate {step}; cut; start; rotate done"}
        for step in ("prepare", "activate", "rewrap", "confirm")
    },
    "cut_in_rotation": {"mirror": "form; rotate activate; cut; start; rotate done"},
    "full_volumes": {"mirror": "form; fill_up; load stop; look; empty"},
    "stalled_uploads": {"single": "form; stall_uploads; stop"},
    "last_drive_is_not_retired": {"grown": "grow; cannot_retire"},
}  # fmt: skip

SCRIPTS = {
    f"{shape}-{name}": (shape, script)
    for name, scripts in (_FAULTS | _HARMLESS).items()
    for shape, script in scripts.items()
}
