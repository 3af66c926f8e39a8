"""What an operator may change about a node: one frozen class and one file for each table.

`node.NodeOptions` is the root. `settings` describes a field, `choices` has the enumerations, and
`validation` the relations between options, which hold for every node that runs.

Names, keys and defaults are those of Restate, so that its configuration files work; only the word
order of a name follows our house style (`attempts_max` is written `max-attempts`). Units are in
the names. A component gets only its own class. Values never change after the start, unless they are
marked `reloaded`.

A default of `None` means "decided when the configuration is loaded" or "switched off"; each field
says which.
"""
