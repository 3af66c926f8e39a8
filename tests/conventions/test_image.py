"""The container image leaves out descriptions of Amazon's services: all but those that are used."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Iterator
from pathlib import Path

import aiobotocore.credentials
import botocore.tokens

from tests.conventions.sources import ROOT, dotted, nodes, of_package

CREATORS = re.compile(r"(^|\.)_?(create_client|create_nested_client|client_creator)$")


def services(tree: ast.AST) -> Iterator[str]:
    """The services for which clients are created there."""
    for call in nodes(tree, ast.Call):
        if not CREATORS.search(dotted(call.func)):
            continue
        match call.args:  # the session may come first
            case [ast.Constant(str(service)), *_] | [_, ast.Constant(str(service)), *_]:
                yield service


def test_the_image_describes_each_service_that_is_asked() -> None:
    """Goal: every client that the code or its search for credentials creates works in the image,
    and nothing needless is kept. How: compare the Dockerfile with the calls in the sources.
    """
    files = [Path(inspect.getfile(module)) for module in (aiobotocore.credentials, botocore.tokens)]
    libraries = [ast.parse(file.read_text("utf-8")) for file in files]
    trees = [*(source.tree for source in of_package()), *libraries]
    used = {service for tree in trees for service in services(tree)}
    assert {"s3", "lambda"} <= used
    dockerfile = (ROOT / "docker" / "Dockerfile").read_text("utf-8")
    assert set(re.findall(r"! -name ([\w-]+)", dockerfile)) == used
