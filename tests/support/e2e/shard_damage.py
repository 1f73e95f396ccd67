"""Finds and damages the shard files of a node."""


def shard_files(node, number):
    return sorted(path for path in node.drive(number).glob("shards/*/*") if path.is_file())


def damage(node, *drives):
    """Write over a few bytes in the middle of every shard file of these drives."""
    for number in drives:
        files = shard_files(node, number)
        assert files
        for path in files:
            with path.open("r+b") as file:
                file.seek(path.stat().st_size // 2)
                file.write(b"damage")
