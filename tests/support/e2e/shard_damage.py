"""Damages the shard files of a node."""


def damage(node, objects, *drives):
    """Overwrites a few bytes in every shard file of these drives, and returns the former contents by path.

    It first waits until each /BUCKET/KEY in `objects` has all its shards. A scrub always finds the damage, whereas a
    hedged read may bypass it.
    """
    node.wait_for_shards(*objects)
    intact = {}
    for number in drives:
        files = list(node.drive(number).glob("shards/*/*"))
        assert files
        for path in files:
            intact[path] = path.read_bytes()
            with path.open("r+b") as file:
                file.seek(len(intact[path]) // 2)
                file.write(b"damage")
    return intact
