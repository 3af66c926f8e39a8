"""Builds in a temporary directory. All other settings are in pyproject.toml.

setuptools never empties `build/`, so in an updated clone it would install deleted files again.
"""

from tempfile import TemporaryDirectory

from setuptools import setup

with TemporaryDirectory() as empty:
    setup(options={"build": {"build_base": empty}})
