"""The directory of an embedded node."""

from tests.embedding.conftest import directory as directory
