"""A checkpoint that a peer reads, on a real disk."""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

import pytest

from restate_node.roles.worker.snapshots.checkpoint_server import ServedCheckpoint
from restate_node.runtime.ports import FILE_PIECE_BYTES_MAX, StoreError
from restate_node.runtime.real.disk import RealDisk
from restate_node.types.messages.checkpoints import CheckpointPiece
from restate_node.types.messages.fabric import RpcFailure


@pytest.mark.parametrize("reads_ahead", [0, 1, 2])
async def test_reading_ahead_changes_no_answer(tmp_path: Path, reads_ahead: int) -> None:
    """Goal: each request gets its own piece or error. How: two pieces, an empty file, and a file
    that is gone, with different numbers of reads in between.
    """
    content = os.urandom(FILE_PIECE_BYTES_MAX + 1)
    (tmp_path / "offer").mkdir()
    (tmp_path / "offer/long").write_bytes(content)
    (tmp_path / "offer/empty").touch()
    offer = ServedCheckpoint(RealDisk(tmp_path), "offer")
    offer.unread.extend(["long", "empty", "gone"])
    expected = [
        CheckpointPiece(content[:-1]),
        CheckpointPiece(content[-1:]),
        CheckpointPiece(b"", hashlib.sha256(content).hexdigest()),
        CheckpointPiece(b"", hashlib.sha256().hexdigest()),
    ]
    for number, piece in enumerate(expected):
        assert await offer.read_piece(number) == piece
        for _ in range(reads_ahead):
            await offer.read_ahead()
    with pytest.raises(StoreError, match="gone"):
        await offer.read_piece(len(expected))
    await offer.delete()
    await offer.read_ahead()
    assert not (tmp_path / "offer").exists()


async def test_only_the_next_piece_is_sent(tmp_path: Path) -> None:
    """Goal: no request gets the piece of another. How: skip one, repeat one, and pass the end."""
    (tmp_path / "offer").mkdir()
    (tmp_path / "offer/file").write_bytes(b"x")
    offer = ServedCheckpoint(RealDisk(tmp_path), "offer")
    offer.unread.append("file")

    async def expect_refusal(number: int) -> None:
        with pytest.raises(RpcFailure, match=f"piece {number} is not the next one"):
            await offer.read_piece(number)

    await expect_refusal(1)
    assert await offer.read_piece(0) == CheckpointPiece(b"x")
    await expect_refusal(0)
    assert await offer.read_piece(1) == CheckpointPiece(b"", hashlib.sha256(b"x").hexdigest())
    await expect_refusal(2)
