"""Finds or builds the binary of an earlier release."""

import os
import pathlib

from .lab import LAB_SOURCE, run


def previous_binary(commit: str) -> pathlib.Path:
    """Returns POOLDECK_PREVIOUS, or compiles `commit` in the lab's cache."""
    if named := os.environ.get("POOLDECK_PREVIOUS"):
        return pathlib.Path(named).resolve()

    cache = pathlib.Path(os.environ.get("POOLDECK_LAB_CACHE", "~/.cache/pooldeck-lab")).expanduser()
    source = cache / f"pooldeck-{commit}"
    binary = source / "target/debug/pooldeck"
    if not binary.exists():
        source.mkdir(exist_ok=True)
        run("git", "-C", LAB_SOURCE.parent.parent, "archive", "--output", source / "source.tar", commit)
        run("tar", "-xf", source / "source.tar", "-C", source)
        run("cargo", "build", "--locked", "--manifest-path", source / "Cargo.toml", "--target-dir", source / "target", timeout=3600)
    return binary
