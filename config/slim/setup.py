"""Derives `restate-node-slim` from the project file of `restate-node`, two directories above."""

import re
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

from setuptools import find_namespace_packages, setup

ROOT = Path("../..")
SEPARATE = ("sdk", "sql", "s3", "tracing")
"""The extra `node` has the dependencies of `restate-node` that are in none of these."""

settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
project, files = settings["project"], settings["tool"]["setuptools"]
extras = project["optional-dependencies"]
separate = {line for name in SEPARATE for line in extras[name]}
source = (ROOT / "restate_node" / "version.py").read_text("utf-8")
entry_points = project["entry-points"] | {"console_scripts": project["scripts"]}

with TemporaryDirectory() as empty:  # `build/` may still have files of an earlier release.
    setup(
        options={"build": {"build_base": empty}},
        version=re.findall(r'^__version__ = "(.+)"', source, re.MULTILINE)[0],
        long_description=(ROOT / project["readme"]).read_text("utf-8"),
        long_description_content_type="text/markdown",
        python_requires=project["requires-python"],
        keywords=project["keywords"],
        classifiers=[*project["classifiers"], "Programming Language :: Python :: 3.15"],
        project_urls=project["urls"],
        extras_require={
            "node": [line for line in project["dependencies"] if line not in separate],
            **{name: extras[name] for name in (*SEPARATE, "clouds", "kafka", "websocket")},
        },
        entry_points={
            group: [f"{name} = {target}" for name, target in targets.items()]
            for group, targets in entry_points.items()
        },
        package_dir={"restate_node": (ROOT / "restate_node").as_posix()},
        packages=find_namespace_packages(ROOT, **files["packages"]["find"]),
        package_data=files["package-data"],
    )
