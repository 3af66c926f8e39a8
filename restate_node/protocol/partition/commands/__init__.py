"""Applies the commands of the log to the rows of a partition.

A module's `COMMANDS` maps each of its command types to the function that applies it.
"""
