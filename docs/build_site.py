"""Builds the documentation site: `make docs`.

    the repository's Markdown ─▶ build/docs/pages ─▶ Zensical ─▶ build/docs/site

The pages keep their paths, so their links work in the repository and on the site. A source file
that a page links to becomes a page. The navigation is the index of the manual, and a comment
`api: MODULE NAME… *` becomes the docstrings of those names, and of its other classes.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from typing import Final

import yaml

ROOT: Final = Path(__file__).resolve().parents[1]
INDEX: Final = ROOT / "docs/README.md"
LINK: Final = re.compile(r'(?:(?<=\]\()|(?<=<img src="))(?!https?:)[\w./-]+(?=[)#"])')
API: Final = re.compile(r"<!-- api: (\S+) (.+) -->")
PICTURES: Final = (".svg", ".webp")


def build(directory: Path) -> int:
    """Write the site to `directory/site`. The exit code is not 0 if a link is broken."""
    shutil.rmtree(directory, ignore_errors=True)
    _copy(ROOT / "README.md", directory / "pages", set())
    _begin_with_the_example(directory / "pages/README.md")
    config = yaml.safe_load((ROOT / "docs/site.yml").read_text("utf-8"))
    config["nav"] = [{"Home": ["README.md", "docs/README.md"]}, *_navigation()]
    (directory / "mkdocs.yml").write_text(yaml.safe_dump(config), "utf-8")
    config_file = f"--config-file={directory / 'mkdocs.yml'}"
    return subprocess.call([sys.executable, "-m", "zensical", "build", config_file], cwd=ROOT)


def _copy(source: Path, pages: Path, seen: set[Path]) -> None:
    """Copy a file, and all that it links to."""
    if source in seen:
        return
    seen.add(source)
    name = source.relative_to(ROOT).as_posix()
    target = pages / _on_site(name)
    target.parent.mkdir(parents=True, exist_ok=True)
    if source.suffix in PICTURES:
        shutil.copy(source, target)
        return
    text = _listing(source) if source.is_dir() else source.read_text("utf-8")
    if source.suffix == ".md" or source.is_dir():
        for link in LINK.findall(text):
            _copy((source.parent / link).resolve(), pages, seen)
        text = API.sub(_docstrings, LINK.sub(lambda link: _on_site(link[0]), text))
    else:
        code = f"````{source.suffix[1:]}\n{text}````"
        text = f"---\nsearch: {{exclude: true}}\n---\n# `{name}`\n\n{code}\n"
    target.write_text(text, "utf-8")


def _begin_with_the_example(front_page: Path) -> None:
    """Readers of the site have no clone yet, so its commands come second."""
    introduction, commands, uses, example, *rest = front_page.read_text("utf-8").split("\n## ")
    front_page.write_text("\n## ".join((introduction, example, commands, uses, *rest)), "utf-8")


def _on_site(path: str) -> str:
    return path if path.endswith((".md", *PICTURES)) else f"{path.rstrip('/')}.md"


def _listing(directory: Path) -> str:
    names = sorted(path.name for path in directory.glob("[!._]*.*"))
    return "".join(f"- [{name}]({directory.name}/{name})\n" for name in names)


def _docstrings(comment: re.Match[str]) -> str:
    module = comment[1]
    names = comment[2].split()
    if names[-1] == "*":
        names[-1:] = [name for name in import_module(module).__all__ if name[0].isupper()]
    return "\n\n".join(f"::: {module}.{name}" for name in dict.fromkeys(names))


def _navigation() -> list[dict[str, list[str]]]:
    """Each section of the index, with the pages that it links to."""
    sections = []
    for section in re.split(r"\n###? ", INDEX.read_text("utf-8"))[1:]:
        links = re.findall(r"\]\(([\w./-]+\.md)\)", section)
        paths = [(INDEX.parent / link).resolve().relative_to(ROOT).as_posix() for link in links]
        if paths:
            sections.append({section.partition("\n")[0]: paths})
    return sections


if __name__ == "__main__":
    sys.exit(build(ROOT / "build/docs"))
