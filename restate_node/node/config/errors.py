"""The errors of loading a configuration."""

from __future__ import annotations


class ConfigError(Exception):
    """The configuration cannot be used. Each argument says where and what to change."""

    @property
    def lines(self) -> list[str]:
        return [" ".join(str(problem).split()) for problem in self.args]

    def __str__(self) -> str:
        return "; ".join(self.lines)


class CommandLineError(ConfigError):
    """The command line is invalid, whatever the files and variables say."""
