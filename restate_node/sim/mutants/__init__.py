"""Deliberate bugs that the checkers must find. They are not part of the installed package."""
