"""Installs an extension for the nodes of a test."""


def install(directory, module, source, groups):
    """Writes what `pip install` would."""
    metadata = directory / f"{module}-1.0.dist-info"
    metadata.mkdir(parents=True)
    (directory / f"{module}.py").write_text(source)
    (metadata / "METADATA").write_text(f"Name: {module}\nVersion: 1.0\n")
    sections = [
        f"[{group}]\n" + "".join(f"{name} = {target}\n" for name, target in points.items())
        for group, points in groups.items()
    ]
    (metadata / "entry_points.txt").write_text("\n".join(sections))
