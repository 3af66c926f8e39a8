"""Sizes in bytes, for people."""


def size_text(size_bytes: int) -> str:
    """Format a size, such as `707 B` or `2.1 KiB`."""
    if size_bytes < 1024:
        return f"{size_bytes} B"
    size = float(size_bytes)
    for unit in ("KiB", "MiB", "GiB"):
        size /= 1024
        if size < 1024:
            return f"{size:.1f} {unit}"
    return f"{size / 1024:.1f} TiB"
