"""The five roles that a node can host: one file and one class for each. `role` has their shape.

Each class wires the parts from its package in `restate_node.roles` to a node. These packages do not
import each other. They exchange messages through the fabric, even inside one process.

`node.start.order` starts them. `docs/contributing/recipes.md` says how to add a role.
"""
