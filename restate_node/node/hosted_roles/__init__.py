"""The five roles that a node can host: one file and one class for each. `role` has their shape.

Each class wires the parts from its package in `restate_node.roles` to a node. These packages do not
import each other. They exchange messages through the fabric, even inside one process.

A new role needs a member of `types.nodes.Role`, a class here, and its lines in `node.start.order`.
"""
